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
    AT_FDCWD,
    checked,
    equal,
    error_of,
    eventually,
    frozen,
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


def cached_files_are_not_used_after_the_lease(a, b, daemon, _coordinator):
    """The kernel may keep their names and attributes for longer. Here the session is lost."""
    os.mkdir(f"{a}/dir")
    names = ["opened", "changed", "deleted"]
    for name in names:
        write(f"{a}/dir/{name}", b"old")
    take_shared_locks(b, [f"dir/{name}" for name in names])
    # By then the files count as settled, and reads use the page cache.
    os.utime(f"{b}/dir/opened", (0, 0))
    read(f"{b}/dir/opened")
    time.sleep(2 * LEASE)
    for name in names:
        os.stat(f"{b}/dir/{name}")
    directory = os.open(f"{b}/dir", os.O_PATH)
    opened = os.open(f"{b}/dir/opened", os.O_RDONLY)
    equal(os.pread(opened, 9, 0), b"old")
    with ThreadPoolExecutor() as pool, silent(daemon):
        for name in "opened", "changed":
            write(f"{a}/dir/{name}", b"newer")
        os.unlink(f"{a}/dir/deleted")
        results = [
            pool.submit(os.pread, opened, 9, 0),
            pool.submit(lambda: os.stat("changed", dir_fd=directory).st_size),
            pool.submit(error_of, lambda: os.stat("deleted", dir_fd=directory)),
        ]
        time.sleep(0.2)
    equal([result.result() for result in results], [b"newer", 5, "ENOENT"])


def a_silent_mount_forfeits_what_it_has_read(a, b, daemon, _coordinator):
    os.mkdir(f"{b}/own")
    os.mkdir(f"{a}/busy")
    for name in "changed", "renamed":
        write(f"{a}/busy/{name}", b"old")
    take_shared_locks(b, ["busy/changed", "busy/renamed"])
    assert not os.path.exists(f"{b}/new")
    root = os.open(b, os.O_RDONLY)
    dirty = create(f"{b}/own/dirty", b"unsaved")
    flock(dirty, LOCK_EX)
    with silent(daemon):
        os.mkdir(f"{a}/new")
        write(f"{a}/busy/changed", b"new")
        os.rename(f"{a}/busy/renamed", f"{a}/busy/moved")
    equal(read(f"{b}/busy/changed"), b"new")
    assert os.path.exists(f"{b}/new") and not os.path.exists(f"{b}/busy/renamed")
    equal(sorted(os.listdir(root)), ["busy", "new", "own"])
    os.fsync(dirty)
    equal(read(f"{a}/own/dirty"), b"unsaved")
    assert is_locked(f"{a}/own/dirty")


def a_silent_mount_loses_an_open_file(a, b, daemon, _coordinator):
    write(f"{a}/file", b"old")
    take_shared_locks(b, ["file"])
    reader = os.open(f"{b}/file", os.O_RDONLY)
    with silent(daemon):
        os.unlink(f"{a}/file")
        time.sleep(LEASE)
        write(f"{a}/other", b"foreign")
    equal(read(f"{b}/other"), b"foreign")
    assert error_of(os.pread, reader, 9, 0) == "EIO" or os.pread(reader, 9, 0) == b"old"


def take_shared_locks(reader, names):
    """Reads files until their loans have ended, and are not repeated."""
    for _ in range(3):
        for name in names:
            read(f"{reader}/{name}")
        time.sleep(LEASE)


def lose_a_change(a, b, daemon, _coordinator):
    fd = create(f"{b}/file", b"old")
    os.fsync(fd)
    os.pwrite(fd, b"new", 0)
    os.close(fd)
    with silent(daemon):
        equal(read(f"{a}/file"), b"old")
    equal(read(f"{b}/file"), b"old")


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
    equal(os.pread(reader, 9, 0), b"old")
    for name in ("locked", "changed", "deleted"):
        calls = [(os.pread, 1, 0), (os.pwrite, b"x", 0), (os.ftruncate, 0), *[(os.fsync,)] * 2]
        errors = {error_of(call, fds[name], *arguments) for call, *arguments in calls}
        equal(errors, {"EIO"}, name)
        equal(error_of(flock, fds[name], LOCK_EX | LOCK_NB), "EIO", name)
        if name == "locked":
            equal(error_of(os.close, fds[name]), "EIO")
    os.pwrite(fds["clean"], b"from b", 0)
    os.fsync(fds["clean"])
    # A program that syncs through a new descriptor learns of the loss too.
    equal(error_of(os.rename, f"{b}/closed", f"{b}/clean"), "EIO")
    reopened = os.open(f"{b}/closed", os.O_RDWR)
    equal([error_of(os.fsync, reopened) for _ in range(2)], ["EIO", None])
    equal(error_of(os.close, fds["changed"]), "EIO")
    os.fsync(create(f"{b}/changed", b"again"))
    equal((read(f"{a}/changed"), read(f"{a}/clean")), (b"again", b"from b"))


def pause():
    os.kill(os.getpid(), signal.SIGSTOP)


def resume(pid):
    """Lets a paused child run until its next pause."""
    os.kill(pid, signal.SIGCONT)
    assert os.WIFSTOPPED(os.waitpid(pid, os.WUNTRACED)[1]), "the child has failed"


def a_lost_lock_stops_its_holder(a, b, daemon, _coordinator):
    data, new = f"{b}/data", f"{b}/new"

    def hold():
        fd, lock, mapping = create(data), create(f"{b}/lock"), map_file(f"{b}/mapped")
        appender = os.open(data, os.O_WRONLY | os.O_APPEND)
        # As in a shell script, the process that takes the lock ends at once.
        subprocess.run(["flock", str(lock)], pass_fds=[lock], check=True)
        pause()
        for change in [
            (os.pwrite, fd, b"stale", 0),
            (os.write, appender, b"stale"),
            (os.ftruncate, fd, 0),
            (os.posix_fallocate, fd, 0, 99),
            (os.setxattr, data, "user.a", b""),
            (os.open, data, os.O_RDWR),
            (os.rename, data, new),
            (os.link, data, new),
            (os.unlink, data),
            (os.mkdir, new),
            (write, new),
        ]:
            equal(error_of(*change), "EIO", change)
        equal(os.pread(fd, 9, 0), b"from a")
        pause()
        # These children do not inherit the lock's descriptor.
        for command in (["rm", data], ["chattr", "+d", data]):
            assert subprocess.run(command, check=False).returncode, command
        mapping[:] = b"new"
        error_of(os.close, lock)
        os.pwrite(fd, b"!", 6)
        pause()

    for name in ("data", "lock", "mapped", "unrelated"):
        write(f"{a}/{name}", b"old")
    holder = spawn(hold)
    try:
        os.waitpid(holder, os.WUNTRACED)
        unrelated = map_file(f"{b}/unrelated")
        with silent(daemon):
            eventually(lambda: not is_locked(f"{a}/lock"), "the lock is free")
            write(f"{a}/data", b"from a")
        resume(holder)
        unrelated[:] = b"new"
        unrelated.flush()
        os.rename(f"{b}/unrelated", f"{b}/renamed")
        subprocess.run([os.readlink(f"/proc/{daemon}/exe"), "reload", b], check=True)
        resume(holder)
        found = [read(f"{a}/{name}") for name in ("data", "mapped", "renamed")]
        equal(found, [b"from a!", b"old", b"new"])
    finally:
        error_of(os.kill, holder, signal.SIGKILL)


def a_file_that_lost_data_keeps_its_name(a, b, daemon, _coordinator):
    def rename(source, target, flags):
        checked(libc.renameat2(AT_FDCWD, source.encode(), AT_FDCWD, target.encode(), flags))

    part, whole, final = f"{b}/outer/inner/part", f"{b}/whole", f"{b}/final"
    os.makedirs(f"{b}/outer/inner")
    write(whole)
    fd = create(part)
    os.fsync(fd)
    os.write(fd, b"unsaved")
    os.close(fd)
    with silent(daemon):
        equal(read(f"{a}/outer/inner/part"), b"")
    no_replace, exchange, whiteout = 1, 2, 4
    for call in [
        (rename, part, final, 0),
        (rename, part, final, no_replace),
        (rename, part, final, whiteout),
        (rename, part, whole, exchange),
        (rename, whole, part, exchange),
        (os.link, part, final),
        (os.rename, f"{b}/outer", final),
    ]:
        equal(error_of(*call), "EIO", call)
    os.rename(f"{b}/outer", f"{b}/noticed")
    equal(error_of(os.fsync, create(f"{b}/noticed/inner/part")), "EIO")
    os.rename(f"{b}/noticed/inner/part", final)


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


def modified_pages_leave_before_the_lease_ends(a, b, _daemon, coordinator):
    """The lease is ten seconds here. Its margin would not suffice for so many pages."""
    size = 128 * MIB
    write(f"{b}/array", bytes(size))
    mapping = map_file(f"{b}/array")
    for column in range(3):
        mapping.flush()
        mapping[column::PAGE] = b"x" * (size // PAGE)
    run = f"{os.path.dirname(a)}/data/run"
    with contextlib.ExitStack() as outage:
        for server in [coordinator, *map(read, glob.glob(f"{run}/block-*.pid"))]:
            outage.enter_context(frozen(server))
        eventually(lambda: not is_cached(mapping, size - PAGE), "the pages are dropped")
        assert b"the lease has ended" not in read(f"{run}/mount-mnt2.log")
    equal(set(read(f"{a}/array")[2::PAGE]), set(b"x"))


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
