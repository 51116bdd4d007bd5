"""What the kernel of B caches. The usual lease is 2 s, and `metrics` is the address of B's."""

import ctypes
import mmap
import os
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from support import (
    checked,
    equal,
    error_of,
    eventually,
    frozen,
    libc,
    main,
    requests,
    spawn,
    wait,
    wait_until_blocked,
    write,
)

# Longer than the lease and than the lifetime of a directory's name.
PAUSE = 3.5
NOBODY = 65534


def fill(a, b, directory, count):
    """Makes files whose locks B can have without waiting. Returns their paths on B."""
    os.mkdir(f"{a}/{directory}")
    for number in range(count):
        write(f"{a}/{directory}/{number}", b"old")
    subprocess.run(["sync", "-f", a], check=True)
    # An fsync takes the lock where a read would take a loan.
    for path in b, f"{b}/{directory}":
        os.fsync(fd := os.open(path, os.O_RDONLY))
        os.close(fd)
    paths = [f"{b}/{directory}/{number}" for number in range(count)]
    for path in paths:
        with open(path, "rb") as file:
            os.fsync(file)
    time.sleep(PAUSE)
    return paths


def as_nobody(directory, call):
    def run():
        os.chdir(directory)
        os.setresuid(NOBODY, NOBODY, NOBODY)
        call()

    equal(wait(spawn(run)), 0)


def closed_files_stay_cached_beyond_the_lease(a, b, metrics):
    paths = fill(a, b, "tree", 300)

    def stat_all():
        as_nobody(f"{b}/tree", lambda: [os.stat(str(number)) for number in range(300)])

    # The lease of this case is 6 s, so each pause is doubled, including that of `fill`.
    time.sleep(PAUSE)
    stat_all()
    time.sleep(2 * PAUSE)
    assert (count := requests(metrics, stat_all)) < 30, count
    time.sleep(2 * PAUSE)
    write(f"{a}/tree/0", b"longer")
    os.chmod(f"{a}/tree/1", 0o600)
    os.rename(f"{a}/tree/2", f"{a}/tree/3")
    equal(os.stat(paths[0]).st_size, 6)
    equal(os.stat(paths[1]).st_mode & 0o777, 0o600)
    equal(error_of(os.stat, paths[2]), "ENOENT")
    equal(os.stat(paths[3]).st_ino, os.stat(f"{a}/tree/3").st_ino)


def a_stat_between_two_opens_costs_no_extra_request(a, b, metrics):
    paths = fill(a, b, "set", 100)
    for path in paths:
        # The read outdates the kernel's access time, so the next stat sends a request.
        fd = os.open(path, os.O_RDONLY)
        os.read(fd, 9)
        os.close(fd)
    for path in paths:
        os.stat(path)
    count = requests(metrics, lambda: [open(path, "rb").close() for path in paths], "getattr")
    assert count < len(paths) / 2, count


def a_walk_gets_attributes_with_the_listing(a, b, metrics):
    fill(a, b, "flat", 1500)
    os.mkdir(f"{b}/own")
    for number in range(1500):
        os.link(f"{b}/flat/{number}", f"{b}/own/{number}")

    def walk():
        subprocess.run(["du", "-s", f"{b}/own"], check=True, capture_output=True)

    assert (count := requests(metrics, walk, "lookup", "getattr")) < 150, count


def inode(path):
    return error_of(os.lstat, path) or os.lstat(path).st_ino


def changed_names_go_while_a_call_holds_the_directory(a, b, _metrics):
    """`getdents` asks for the directory's attributes with its lock held."""
    changes = {
        "absent": write,
        "directory": os.rmdir,
        "moved": lambda path: os.rename(path, f"{path}-new"),
        "open": os.unlink,
        "fresh": os.unlink,
        **{str(number): os.unlink for number in range(400)},
    }
    fill(a, b, "top", 400)
    for name in "directory", "moved":
        os.mkdir(f"{b}/top/{name}")
    for name in "open", "fresh":
        write(f"{b}/top/{name}", b"kept")
    kept = os.open(f"{b}/top/open", os.O_RDONLY)
    handles = [os.open(f"{b}/top", os.O_RDONLY) for _ in range(2)]
    for name in reversed(changes):
        inode(f"{b}/top/{name}")
    for name, change in changes.items():
        change(f"{a}/top/{name}")
    with ThreadPoolExecutor() as pool:
        listing = pool.submit(listed, handles[0])
        time.sleep(0.005)
        # Each may be let through before the notification gets the lock.
        found = list(pool.map(lambda name: inode(f"{b}/top/{name}"), changes))
    equal(listing.result(), True)
    equal(found, [inode(f"{a}/top/{name}") for name in changes])
    equal(sorted(os.listdir(handles[1])), ["absent", "moved-new"])
    equal(os.read(kept, 9), b"kept")


def listed(fd):
    """Calls only `getdents`. The C library would first ask for the attributes without the lock."""
    buffer = ctypes.create_string_buffer(4096)
    return checked(libc.getdents64(fd, buffer, len(buffer))) > 0


def an_invalidation_overtakes_a_listing(a, b, c, daemon_of_c):
    """The kernel creates a listed inode after it has copied the name. A page fault holds that."""
    os.mkdir(f"{a}/top")
    write(path := f"{a}/top/0", b"old")
    # B takes the file's lock, and its kernel forgets the inode. A loan would soon end by itself.
    os.link(path, f"{a}/link")
    os.unlink(f"{b}/link")
    write(f"{c}/buffer")
    os.truncate(f"{c}/buffer", mmap.PAGESIZE)
    page = mmap.mmap(os.open(f"{c}/buffer", os.O_RDWR), 0, mmap.MAP_PRIVATE)
    buffer = ctypes.byref(ctypes.c_char.from_buffer(page))
    directory = os.open(f"{b}/top", os.O_RDONLY)
    os.fsync(directory)
    lister = threading.Thread(target=libc.getdents64, args=(directory, buffer, len(page)))
    with frozen(daemon_of_c):
        lister.start()
        wait_until_blocked(lister.native_id)
        write(path, b"longer")
    lister.join()
    assert any(page[:]), "the listing has failed"
    # Unlike a path, this descriptor causes no further lookup that would correct the size.
    fd = os.open("0", os.O_PATH, dir_fd=directory)
    eventually(lambda: os.fstat(fd).st_size == 6, "the new size shows")


def an_unreachable_mount_ends_its_long_lifetimes(a, b, metrics):
    paths = fill(a, b, "top", 2)
    for path in paths:
        os.stat(path)
    fd = os.open(f"{b}/top", os.O_RDONLY)
    subprocess.run(["mount", "-t", "tmpfs", "none", b], check=True)

    def is_looked_up():
        return requests(metrics, lambda: os.stat("1", dir_fd=fd), "lookup") > 0

    try:
        eventually(is_looked_up, "the names are expired")
        os.unlink(f"{a}/top/0")
        assert listed(fd)
        equal(error_of(lambda: os.stat("0", dir_fd=fd)), "ENOENT")
    finally:
        subprocess.run(["umount", b], check=True)


if __name__ == "__main__":
    main(globals())
