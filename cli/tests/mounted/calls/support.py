"""Helpers for the system call tests. Run one with `DEADLINE=SECONDS SCRIPT CASE DIR DIR`."""

import contextlib
import ctypes
import errno
import os
import signal
import struct
import sys
import termios
import time
import traceback
from http.client import HTTPConnection

libc = ctypes.CDLL(None, use_errno=True)
AT_FDCWD = -100
TIMEOUT = int(os.environ["DEADLINE"])
REQUESTS = "plumeria_operation_duration_seconds_count"
# Architectures differ in the direction bits of an ioctl number. Those that use the generic terminal
# ioctls also use the generic bits.
IOC_READ, IOC_WRITE = (2 << 30, 1 << 30) if termios.FIONREAD == 0x541B else (1 << 30, 2 << 30)
LONG = struct.calcsize("l")


def ioctl_number(direction, group, number, size):
    return direction | size << 16 | ord(group) << 8 | number


GETFLAGS, GETFLAGS32 = (ioctl_number(IOC_READ, "f", 1, size) for size in (LONG, 4))
SETFLAGS, SETFLAGS32 = (ioctl_number(IOC_WRITE, "f", 2, size) for size in (LONG, 4))
FSGETXATTR, FSSETXATTR = ioctl_number(IOC_READ, "X", 31, 28), ioctl_number(IOC_WRITE, "X", 32, 28)
FIEMAP = ioctl_number(IOC_READ | IOC_WRITE, "f", 11, 32)
GETVERSION = ioctl_number(IOC_READ, "v", 1, LONG)


def main(cases):
    cases[sys.argv[1]](*sys.argv[2:])


def checked(result):
    """Raises the errno of a libc call that failed."""
    if result < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))
    return result


def error_of(call, *arguments):
    """The name of the errno that a call fails with, or None."""
    try:
        call(*arguments)
    except OSError as error:
        return errno.errorcode.get(error.errno, str(error.errno))
    return None


def equal(actual, expected, context=""):
    assert actual == expected, f"{context}: got {actual!r}, expected {expected!r}"


def eventually(condition, what):
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < deadline, f"timed out: {what}"
        time.sleep(0.005)


def write(path, content=b""):
    with open(path, "wb") as file:
        file.write(content)


def read(path):
    with open(path, "rb") as file:
        return file.read()


def spawn(call, *arguments):
    """Runs a function in a forked child, which exits with 0 unless the function raises."""
    pid = os.fork()
    if pid == 0:
        try:
            call(*arguments)
            os._exit(0)
        except Exception:
            traceback.print_exc()
        finally:
            os._exit(1)
    return pid


def wait(pid):
    """Returns the exit code of a child, or the negated number of the signal that ended it."""
    flags = os.WEXITED | os.WNOHANG | os.WNOWAIT
    eventually(lambda: os.waitid(os.P_PID, pid, flags), f"process {pid} ends")
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])


def kill(pid):
    os.kill(pid, signal.SIGKILL)
    wait(pid)


@contextlib.contextmanager
def frozen(pid):
    """Stops a process. Its threads stop one by one, and could answer a request until then."""

    def is_awake(thread):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            return read(f"/proc/{pid}/task/{thread}/stat").rsplit(b") ", 1)[1][:1] in b"RS"

    pid = int(pid)
    os.kill(pid, signal.SIGSTOP)
    try:
        eventually(lambda: not any(map(is_awake, os.listdir(f"/proc/{pid}/task"))), f"{pid} stops")
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


def wait_until_blocked(thread):
    """Returns once a thread has slept for 0.2 s without waking."""

    def switches():
        lines = read(f"/proc/{thread}/status").splitlines()
        return [line for line in lines if b"ctxt_switches" in line or line.startswith(b"State")]

    def is_blocked():
        before = switches()
        assert before[0].split()[1] != b"Z", f"thread {thread} has ended instead of blocking"
        time.sleep(0.2)
        return before == switches() and before[0].split()[1] in (b"S", b"D")

    eventually(is_blocked, f"thread {thread} blocks")


def request_counts(address):
    """The number of a mount's requests, for each operation that it has served."""
    connection = HTTPConnection(address, timeout=TIMEOUT)
    connection.request("GET", "/metrics")
    lines = connection.getresponse().read().decode().splitlines()
    return {it.split('"')[1]: float(it.split()[-1]) for it in lines if it.startswith(REQUESTS)}


def await_requests(address, operation, total):
    """Waits for exactly `total` requests since the start. A request is counted after its reply."""
    eventually(lambda: request_counts(address).get(operation, -1) >= total, operation)
    equal(request_counts(address)[operation], total)


def requests(address, call, *operations):
    """The number of requests during `call`. Each operation must have a series by its end."""
    before = request_counts(address)
    call()
    after = request_counts(address)
    assert after, f"the mount has no metric {REQUESTS}"
    return sum(after[name] - before.get(name, 0) for name in operations or after)


def flock_struct(kind, start=0, length=0):
    return struct.pack("hhqqi4x", kind, os.SEEK_SET, start, length, 0)
