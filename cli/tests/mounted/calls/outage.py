"""Outages and lost sessions. The cluster's lease is two seconds."""

import contextlib
import ctypes
import glob
import mmap
import os
import signal
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from fcntl import LOCK_EX, LOCK_NB, flock, lockf

from support import (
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

LEASE = 2
PAGE = mmap.PAGESIZE
MIB = 1 << 20


@contextlib.contextmanager
def frozen(pid):
    os.kill(int(pid), signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(int(pid), signal.SIGCONT)


@contextlib.contextmanager
def silent(daemon):
    """Freezes a mount's daemon without its watchdog, which would abort the connection."""

    def watchdogs():
        return subprocess.run(["pgrep", "-P", daemon], capture_output=True, check=False).stdout

    eventually(watchdogs, "the watchdog starts")
    # A child process would close its inherited descriptors, and so wait for the frozen daemon.
    pids = watchdogs().split()
    with frozen(daemon):
        for pid in pids:
            os.kill(int(pid), signal.SIGKILL)
        yield


def create(path, content=b""):
    fd = os.open(path, os.O_RDWR | os.O_CREAT)
    os.write(fd, content)
    return fd


def is_locked(path):
    with open(path, "rb") as file:
        return error_of(flock, file, LOCK_EX | LOCK_NB) == "EAGAIN"


def map_file(path):
    with open(path, "r+b") as file:
        return mmap.mmap(file.fileno(), 0)


def is_cached(mapping, offset):
    """Whether a page can be read without a request to the mount."""
    address = ctypes.byref(ctypes.c_char.from_buffer(mapping, offset))
    status = ctypes.c_ubyte()
    checked(libc.mincore(address, ctypes.c_size_t(PAGE), ctypes.byref(status)))
    return bool(status.value & 1)


def an_outage_loses_nothing(a, b, _daemon, coordinator):
    write(f"{b}/locked")
    read(f"{a}/locked")

    def lock_and_read():
        lockf(create(f"{b}/locked"), LOCK_EX)
        os.kill(os.getpid(), signal.SIGSTOP)
        read(f"{b}/dirty")

    killed = spawn(lock_and_read)
    os.waitpid(killed, os.WUNTRACED)
    mapped = mmap.mmap(create(f"{b}/mapped", b"before"), 6)
    dirty = create(f"{b}/dirty", b"unsaved")
    flock(dirty, LOCK_EX)
    mapped[:] = b"stored"
    lent = mmap.mmap(create(f"{b}/lent", b"before"), 6)
    lent[:] = b"loaned"
    equal(read(f"{a}/lent"), b"loaned")
    with frozen(coordinator):
        time.sleep(LEASE)
        os.kill(killed, signal.SIGCONT)
        waiting = [spawn(os.pread, dirty, 1, 0), spawn(os.fsync, dirty), spawn(os.listdir, b)]
        waiting.append(spawn(lent.write_byte, ord("m")))
        for child in [killed, *waiting]:
            wait_until_blocked(child)
        os.kill(killed, signal.SIGKILL)
        equal(wait(killed), -signal.SIGKILL)
        time.sleep(LEASE)
    equal([wait(child) for child in waiting], [0, 0, 0, 0])
    equal(read(f"{a}/lent"), b"moaned")
    equal((read(f"{a}/dirty"), read(f"{a}/mapped")), (b"unsaved", b"stored"))
    assert is_locked(f"{a}/dirty")
    lockf(create(f"{a}/locked"), LOCK_EX)


def a_silent_mount_resumes(a, b, daemon, _coordinator):
    os.mkdir(f"{a}/other")
    write(f"{a}/other/file")
    dirty = create(f"{b}/dirty", b"unsaved")
    flock(dirty, LOCK_EX)
    with silent(daemon):
        time.sleep(3 * LEASE)
    os.fsync(dirty)
    equal(read(f"{a}/dirty"), b"unsaved")
    assert is_locked(f"{a}/dirty")


def a_lost_session_fails_only_what_it_lost(a, b, daemon, _coordinator):
    names = ["clean", "changed", "closed", "locked", "deleted"]
    fds = {name: create(f"{b}/{name}", b"old") for name in names}
    for fd in fds.values():
        os.fsync(fd)
    reader = os.open(f"{b}/changed", os.O_RDONLY)
    flock(fds["locked"], LOCK_EX)
    os.pwrite(fds["changed"], b"new", 0)
    os.pwrite(fds["closed"], b"new", 0)
    os.close(fds.pop("closed"))
    with silent(daemon):
        # The request for this lock ends the session.
        eventually(lambda: not is_locked(f"{a}/locked"), "the lock is free")
        write(f"{a}/clean", b"from a")
        free_inodes = os.statvfs(a).f_ffree
        os.unlink(f"{a}/deleted")
        # The count may be out of date, so its change is not required.
        with contextlib.suppress(AssertionError):
            eventually(lambda: os.statvfs(a).f_ffree > free_inodes, "the inode is freed")
        os.fsync(os.open(a, os.O_RDONLY))
    # These calls wait for the new session.
    equal(os.pread(fds["clean"], 9, 0), b"from a")
    os.pwrite(fds["clean"], b"from b", 0)
    os.fsync(fds["clean"])
    equal(os.pread(reader, 9, 0), b"old")
    for name in ("changed", "locked", "deleted"):
        calls = [(os.pread, 1, 0), (os.pwrite, b"x", 0), (os.ftruncate, 0), *[(os.fsync,)] * 2]
        errors = {error_of(call, fds[name], *arguments) for call, *arguments in calls}
        equal(errors, {"EIO"}, name)
        equal(error_of(flock, fds[name], LOCK_EX | LOCK_NB), "EIO", name)
    # A program that syncs through a new descriptor learns of the loss too.
    equal(error_of(os.rename, f"{b}/closed", f"{b}/clean"), "EIO")
    reopened = os.open(f"{b}/closed", os.O_RDWR)
    equal([error_of(os.fsync, reopened) for _ in range(2)], ["EIO", None])
    equal(error_of(os.close, fds["changed"]), "EIO")
    os.fsync(create(f"{b}/changed", b"again"))
    equal((read(f"{a}/changed"), read(f"{a}/clean")), (b"again", b"from b"))


def modified_mappings_are_unreadable_in_an_outage(a, b, _daemon, coordinator):
    names = [f"file-{number}" for number in range(300)]
    for name in names:
        write(f"{b}/{name}", b"o" * 2 * PAGE)
    mappings = [map_file(f"{b}/{name}") for name in names]
    for mapping in mappings:
        mapping[0] = mapping[PAGE] - 1
    with frozen(coordinator):
        eventually(lambda: not any(is_cached(it, PAGE) for it in mappings), "the pages are dropped")
        reader = spawn(lambda: equal(mappings[0][:2], b"no"))
        wait_until_blocked(reader)
        # The stores must be saved even if nothing keeps their files open.
        for mapping in mappings[1:]:
            mapping.close()
    equal({read(f"{a}/{name}")[:2] for name in names}, {b"no"})
    equal(wait(reader), 0)


def waiting_calls_do_not_keep_mapped_pages(a, b, _daemon, coordinator):
    # A truncation that extends the file must read its partial last page.
    size = 12 * MIB + 1
    for name in ("truncated", "read"):
        write(f"{a}/{name}", b"o" * size)
    truncated, busy = mappings = [map_file(f"{b}/{name}") for name in ("truncated", "read")]
    fds = [os.open(f"{b}/{name}", os.O_RDWR) for name in ("truncated", "read")]
    for mapping in mappings:
        mapping.madvise(mmap.MADV_RANDOM)
    os.posix_fadvise(fds[1], 0, 0, os.POSIX_FADV_RANDOM)
    late = 8 * MIB
    for mapping in mappings:
        mapping[0] = mapping[late] - 1
    servers = [coordinator, *map(read, glob.glob(f"{a}/../data/run/block-*.pid"))]
    with ThreadPoolExecutor(100) as pool, contextlib.ExitStack() as outage:
        for server in servers:
            outage.enter_context(frozen(server))
        # These calls need the block servers, so they wait before the lease lapses.
        truncation = pool.submit(error_of, os.ftruncate, fds[0], size + PAGE)
        reads = [pool.submit(os.pread, fds[1], 1, MIB + n * 16 * PAGE) for n in range(90)]
        eventually(lambda: not any(is_cached(it, late) for it in mappings), "the pages are dropped")
    equal({it.result() for it in reads}, {b"o"})
    # The truncation fails only if it blocked the invalidation: the page may have been clean.
    size = {"EIO": size, None: size + PAGE}[truncation.result()]
    equal((truncated[:2], busy[:2], len(read(f"{a}/truncated"))), (b"no", b"no", size))


def lost_stores_do_not_undo_other_writes(a, b, daemon, coordinator):
    fd = create(f"{b}/file", b"o" * 2 * PAGE)
    os.fsync(fd)
    mapping = mmap.mmap(fd, 0)
    mapping[0] = mapping[PAGE] - 1
    with contextlib.ExitStack() as cut_off:
        with frozen(coordinator):
            eventually(lambda: not is_cached(mapping, PAGE), "the pages are dropped")
            cut_off.enter_context(silent(daemon))
        write(f"{a}/file", b"a" * 2 * PAGE)
    equal(error_of(os.fsync, fd), "EIO")
    equal((read(f"{b}/file"), read(f"{a}/file")), (b"a" * 2 * PAGE,) * 2)


def calls_fail_after_the_limit(a, b, _daemon, coordinator):
    mapped = mmap.mmap(create(f"{b}/mapped", b"before"), 6)
    dirty = create(f"{b}/dirty", b"unsaved")
    mapped[:] = b"stored"
    with frozen(coordinator):
        time.sleep(LEASE)
        equal(error_of(os.pread, dirty, 1, 0), "EIO")
    eventually(lambda: error_of(os.fsync, dirty) is None, "the session resumes")
    equal((read(f"{a}/dirty"), read(f"{a}/mapped")), (b"unsaved", b"stored"))


main(globals())
