"""What programs see when a mount's daemon is replaced. The cases run in a cluster's scratch
directory, with the program in $P."""

import fcntl
import json
import mmap
import os
import signal
import socket
import stat
import subprocess
import urllib.request
from concurrent.futures import ThreadPoolExecutor

from support import (
    TIMEOUT,
    checked,
    equal,
    error_of,
    eventually,
    libc,
    main,
    read,
    spawn,
    wait,
    wait_until_blocked,
    write,
)

P = os.environ["P"]
LARGE = os.urandom(1 << 20)
PR_SET_CHILD_SUBREAPER = 36


def run(*arguments, env=None):
    result = subprocess.run([P, *arguments, "--json"], capture_output=True, env=env, check=False)
    assert result.returncode == 0, result
    return json.loads(result.stdout)


def refused(message, *arguments):
    result = subprocess.run([P, *arguments], capture_output=True, text=True, check=False)
    assert result.returncode != 0 and message in result.stderr, result


def daemon(mount):
    return json.loads(os.getxattr(mount, "system.plumeria.daemon"))["pid"]


def state_and_parent(pid):
    state, parent = read(f"/proc/{pid}/stat").rsplit(b") ", 1)[1].split()[:2]
    return state, int(parent)


def is_running(pid):
    try:
        return state_and_parent(pid)[0] not in b"ZX"
    except OSError:
        return False


def replace(mount, *command):
    """Runs a command that replaces the daemon. A busy machine may exceed the limit on the pause."""
    old = daemon(mount)
    arguments = [P, *command, "--json"]
    while (result := subprocess.run(arguments, capture_output=True, check=False)).returncode != 0:
        assert b"would have waited" in result.stdout, result
    new = json.loads(result.stdout)["pid"]
    assert new != old
    equal(daemon(mount), new)
    return new


def reload(mount):
    return replace(mount, "reload", mount)


def take_over(mount, *options):
    old = daemon(mount)
    replace(mount, "mount", "data", mount, "--detach", "--take-over", *options)
    eventually(lambda: not is_running(old), "the old daemon exits")


def sent_bytes(pid):
    return int(read(f"/proc/{pid}/io").split(b"wchar: ")[1].split()[0])


def create(path, content=b""):
    fd = os.open(path, os.O_RDWR | os.O_CREAT)
    os.write(fd, content)
    return fd


def is_locked(path, lock=fcntl.flock):
    def try_lock():
        equal(error_of(lock, os.open(path, os.O_RDWR), fcntl.LOCK_EX | fcntl.LOCK_NB), "EAGAIN")

    return wait(spawn(try_lock)) == 0


def waiter(path, expected=None):
    """A process that waits for an flock, and must get the error `expected`."""

    def lock():
        signal.signal(signal.SIGUSR1, lambda *_: None)
        fd = os.open(path, os.O_RDWR)
        equal(error_of(lambda: checked(libc.flock(fd, fcntl.LOCK_EX))), expected)

    pid = spawn(lock)
    wait_until_blocked(pid)
    return pid


def check_files(a, b, replace_daemon):
    os.makedirs(f"{a}/dir/cwd")
    for number in range(300):
        write(f"{a}/dir/{number}")
    write(f"{a}/old", b"past")
    run("snapshot", "create", "data", "before")
    in_snapshot = os.open(f"{a}/.snapshots/before/old", os.O_RDONLY)
    write(f"{a}/cached", LARGE)
    os.utime(f"{a}/cached", (1, 1))
    read(f"{a}/cached")
    shared = create(f"{a}/shared", b"first")
    deleted = create(f"{a}/deleted", LARGE)
    deleted_elsewhere = create(f"{a}/deleted elsewhere", LARGE)
    os.unlink(f"{a}/deleted")
    os.unlink(f"{b}/deleted elsewhere")
    deleted_later = create(f"{a}/deleted later", LARGE)
    unnamed = os.open(a, os.O_TMPFILE | os.O_RDWR)
    os.write(unnamed, b"unnamed")
    mapping = mmap.mmap(create(f"{a}/mapped", bytes(8192)), 8192)
    listing = os.scandir(f"{a}/dir")
    names = [next(listing).name]
    directory = os.open(f"{a}/dir/cwd", os.O_PATH)
    equal(error_of(os.stat, f"{a}/absent"), "ENOENT")
    unsynced = create(f"{a}/unsynced")

    for turn in range(2):
        os.write(unsynced, b"unsynced")
        mapping[turn] = 1
        replace_daemon()

    before = sent_bytes(daemon(a))
    assert read(f"{a}/cached") == LARGE
    assert sent_bytes(daemon(a)) - before < len(LARGE), "the kernel's cache was dropped"
    equal(read(f"{b}/unsynced"), b"unsynced" * 2)
    equal(read(f"{b}/mapped")[:3], b"\1\1\0")
    equal(os.read(in_snapshot, 9), b"past")
    equal(len(set(names + [entry.name for entry in listing])), 301)
    checked(libc.linkat(unnamed, b"", -100, f"{a}/named".encode(), 0x1000))
    equal(read(f"{b}/named"), b"unnamed")

    # The new daemon must invalidate what the kernel cached from the old one.
    os.rename(f"{b}/dir/cwd", f"{b}/moved")
    os.unlink(f"{b}/dir/0")
    os.unlink(f"{b}/deleted later")
    for name in ["shared", "cached", "absent"]:
        write(f"{b}/{name}", b"second")
    os.pwrite(os.open(f"{b}/mapped", os.O_WRONLY), b"\7", 4096)
    equal((os.pread(shared, 9, 0), read(f"{a}/cached"), read(f"{a}/absent")), (b"second",) * 3)
    equal((mapping[4096], error_of(os.stat, f"{a}/dir/0")), (7, "ENOENT"))
    os.mkdir("new", dir_fd=directory)
    assert stat.S_ISDIR(os.stat(f"{b}/moved/new").st_mode)
    run("sync", a, b)
    for fd in [deleted, deleted_elsewhere, deleted_later]:
        os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)
        assert os.pread(fd, len(LARGE), 0) == LARGE
        os.write(fd, b"more")
        os.fsync(fd)


def check_locks(a, b, replace_daemon):
    # Only this mount has the first file open, so its lock is not at the lock service.
    local, held, ranged = create(f"{a}/local"), create(f"{a}/held"), create(f"{a}/ranged")
    foreign = create(f"{b}/foreign")
    for fd in [local, held, foreign]:
        fcntl.flock(fd, fcntl.LOCK_EX)
    fcntl.lockf(ranged, fcntl.LOCK_EX, 10)
    waiters = [waiter(path) for path in [f"{a}/local", f"{b}/held", f"{a}/foreign"]]
    interrupted, killed = waiter(f"{a}/foreign", "EINTR"), waiter(f"{a}/foreign")

    replace_daemon()
    replace_daemon()

    assert all(is_running(pid) for pid in [*waiters, interrupted, killed])
    assert is_locked(f"{b}/local") and is_locked(f"{b}/held")
    assert is_locked(f"{b}/ranged", fcntl.lockf)
    os.kill(interrupted, signal.SIGUSR1)
    os.kill(killed, signal.SIGKILL)
    equal((wait(interrupted), wait(killed)), (0, -signal.SIGKILL))
    for fd in [local, held, foreign]:
        fcntl.flock(fd, fcntl.LOCK_UN)
    equal([wait(pid) for pid in waiters], [0, 0, 0])
    os.close(ranged)
    fcntl.lockf(create(f"{b}/ranged"), fcntl.LOCK_EX | fcntl.LOCK_NB)


def check_programs(a, b, replace_daemon):
    for check in [check_files, check_locks]:
        equal(wait_long(spawn(check, a, b, replace_daemon)), 0, check.__name__)

    def mount_sessions():
        return subprocess.check_output([P, "sessions", "data", "--json"]).count(b'"kind":"mount"')

    eventually(lambda: mount_sessions() == 2, "the old sessions end")


def wait_long(pid):
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])


def reload_of_the_first_mount():
    check_programs("mnt", "mnt2", lambda: reload("mnt"))


def reload_of_the_second_mount():
    check_programs("mnt2", "mnt", lambda: reload("mnt2"))
    equal(int(read("data/run/mount-mnt2.pid")), daemon("mnt2"))


def take_over_of_the_second_mount():
    check_programs("mnt2", "mnt", lambda: take_over("mnt2"))
    refused("option sync", "mount", "data", "mnt2", "--take-over", "-o", "sync")
    refused("option subdir", "mount", "data", "mnt2", "--take-over", "-o", "subdir=dir")
    refused("snapshot or follow", "mount", "data", "mnt2", "--take-over", "--snapshot", "before")
    refused("belongs to `plumeria dev`", "mount", "data", "mnt", "--take-over")
    with open("mnt2/old") as file:
        command = [P, "mount", "data", "mnt2", "--take-over"]
        result = subprocess.run(command, stdin=file, capture_output=True, check=False)
    assert b"without descriptor 0" in result.stderr, result
    run("umount", "mnt2")
    run("mount", "data", "mnt2", "--take-over", "--detach")
    equal(read("mnt2/old"), b"past")


def snapshot_mount():
    os.mkdir("mnt/dir")
    write("mnt/dir/file", LARGE)
    run("snapshot", "create", "data", "one")
    run("mount", "data", "mnt2", "--detach", "-o", "snapshot=one,subdir=dir")
    fd = os.open("mnt2/file", os.O_RDONLY)
    write("mnt/dir/file", b"changed")
    reload("mnt2")
    take_over("mnt2", "-o", "snapshot=one,subdir=dir")
    assert os.read(fd, 2 * len(LARGE)) == LARGE
    equal(os.listdir("mnt2"), ["file"])


def read_replica():
    write("mnt/deleted", LARGE)
    write("mnt/changed", b"first")
    run("mount", "data", "mnt2", "--detach", "-o", "follow=3s")
    deleted, changed = os.open("mnt2/deleted", os.O_RDONLY), os.open("mnt2/changed", os.O_RDONLY)
    equal(os.read(changed, 9), b"first")
    os.unlink("mnt/deleted")
    eventually(lambda: not os.path.exists("mnt2/deleted"), "the replica sees the deletion")
    reload("mnt2")
    write("mnt/changed", b"other")
    reload("mnt2")
    eventually(lambda: os.pread(changed, 9, 0) == b"other", "the replica follows")
    assert os.read(deleted, 2 * len(LARGE)) == LARGE


def start_foreground(*options, env=None):
    command = [P, "mount", "data", "mnt2", *options]
    process = subprocess.Popen(command, stdout=subprocess.PIPE, env=env)
    assert b"mounted on" in process.stdout.readline()
    return process


def foreground_process_stays_in_control():
    with socket.create_server(("127.0.0.1", 0)) as unused:
        address = f"127.0.0.1:{unused.getsockname()[1]}"
    first = start_foreground("-o", f"http={address}")
    reload("mnt2")
    last = reload("mnt2")
    url = f"http://{address}/readyz"
    eventually(lambda: not error_of(urllib.request.urlopen, url), "the new daemon serves http")
    write("mnt2/unsynced", b"saved")
    first.terminate()
    equal(first.wait(TIMEOUT), 0)
    equal((os.path.ismount("mnt2"), read("mnt/unsynced")), (False, b"saved"))

    first = start_foreground()
    os.kill(reload("mnt2"), signal.SIGKILL)
    equal(first.wait(TIMEOUT), 1)

    first = start_foreground()
    last = reload("mnt2")
    first.kill()
    eventually(lambda: not is_running(last), "the daemon ends with its first process")


def systemd_learns_the_main_process():
    manager = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    manager.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
    manager.bind("notify")
    manager.settimeout(TIMEOUT)
    environment = {**os.environ, "NOTIFY_SOCKET": os.path.abspath("notify")}
    environment.pop("SYSTEMD_EXEC_PID", None)
    environment["PLUMERIA_TEST_SIGNAL"] = "STOP:old-sent-go"
    checked(libc.prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0))
    first = start_foreground(env=environment)

    def await_message(key):
        """The sender and the value of the next message with that key."""
        while True:
            message, [(_, _, credentials)], _, _ = manager.recvmsg(4096, 4096)
            if message.startswith(key):
                return int.from_bytes(credentials[:4], "little"), int(message[len(key) :])

    old = first.pid
    for _ in range(2):
        reloading = ThreadPoolExecutor().submit(reload, "mnt2")
        sender, new = await_message(b"MAINPID=")
        eventually(lambda old=old: state_and_parent(old)[0] == b"T", "the old daemon stops")
        _, parent = state_and_parent(new)
        os.kill(old, signal.SIGCONT)
        # systemd accepts messages only from the main process, and waits only for its own children.
        equal((sender, new, parent), (old, reloading.result(), os.getpid()))
        equal(await_message(b"READY="), (new, 1))
        eventually(lambda old=old: not is_running(old), "the old daemon exits")
        old = new
    equal(first.wait(), 0)


def failure_before_the_switch_changes_nothing():
    subprocess.run(["cp", P, "release"], check=True)
    os.link("release", "plumeria")
    subprocess.run(["./plumeria", "mount", "data", "mnt2", "--detach"], check=True)
    old, fd = daemon("mnt2"), create("mnt2/file", b"kept")
    fcntl.flock(fd, fcntl.LOCK_EX)

    os.rename("data/run/client.toml", "client.toml")
    refused("client.toml", "reload", "mnt2")
    os.rename("client.toml", "data/run/client.toml")
    os.unlink("plumeria")
    refused("cannot start the installed program", "reload", "mnt2")
    signalled = 'PLUMERIA_TEST_SIGNAL={}:new-received-state exec ./release "$@"'
    scripts = {
        "exit 1": "exited before it was ready",
        signalled.format("KILL"): "exited before it was ready",
        signalled.format("STOP"): "calls would have waited",
    }
    for script, message in scripts.items():
        write("plumeria", f"#!/bin/sh\necho $$ >successor\n{script}\n".encode())
        os.chmod("plumeria", 0o755)
        refused(message, "reload", "mnt2")
        assert not is_running(int(read("successor"))), script
        os.write(fd, b".")
        os.fsync(fd)
    equal((daemon("mnt2"), read("mnt/file"), is_locked("mnt/file")), (old, b"kept...", True))
    refused("is not a Plumeria mount point", "reload", "data")

    os.unlink("plumeria")
    os.link("release", "plumeria")
    reload("mnt2")
    os.rename("plumeria", "previous")
    os.link("release", "plumeria")
    equal(os.readlink(f"/proc/{reload('mnt2')}/exe"), os.path.abspath("plumeria"))
    assert is_locked("mnt/file")


main(globals())
