"""Linux-specific file calls, made on one mount and observed on another."""

import ctypes
import fcntl
import os
import re
import stat
import struct
import subprocess
import tempfile
import time

from support import (
    AT_FDCWD,
    FSGETXATTR,
    FSSETXATTR,
    GETFLAGS,
    SETFLAGS,
    SETFLAGS32,
    checked,
    equal,
    error_of,
    libc,
    main,
    read,
    write,
)

AT_SYMLINK_FOLLOW, RENAME_WHITEOUT, STATX_BTIME = 0x400, 4, 0x800
IMMUTABLE, APPEND, COMPRESS = 0x10, 0x20, 0x04
XFLAG_IMMUTABLE, XFLAG_APPEND = 0x08, 0x10


def an_unnamed_file_can_be_linked(a, b):
    def link(fd, name):
        source, target = f"/proc/self/fd/{fd}".encode(), f"{a}/{name}".encode()
        checked(libc.linkat(AT_FDCWD, source, AT_FDCWD, target, AT_SYMLINK_FOLLOW))

    os.umask(0o027)
    fd = os.open(a, os.O_TMPFILE | os.O_RDWR, 0o666)
    os.write(fd, b"content")
    equal((os.fstat(fd).st_nlink, os.listdir(b), os.pread(fd, 9, 0)), (0, [], b"content"))
    link(fd, "named")
    equal(os.fstat(fd).st_nlink, 1)
    os.close(fd)
    equal((read(f"{b}/named"), os.stat(f"{b}/named").st_mode), (b"content", 0o100640))
    exclusive = os.open(a, os.O_TMPFILE | os.O_WRONLY | os.O_EXCL, 0o600)
    equal(error_of(link, exclusive, "never"), "ENOENT")


def a_rename_leaves_a_whiteout(a, b):
    write(f"{a}/old", b"content")
    old, new = f"{a}/old".encode(), f"{a}/new".encode()
    checked(libc.renameat2(AT_FDCWD, old, AT_FDCWD, new, RENAME_WHITEOUT))
    for mount in (a, b):
        whiteout = os.lstat(f"{mount}/old")
        equal((whiteout.st_mode, whiteout.st_rdev), (stat.S_IFCHR, 0))
        equal(read(f"{mount}/new"), b"content")


def a_mount_is_the_upper_layer_of_an_overlay(a, b):
    os.mkdir(f"{a}/upper")
    os.mkdir(f"{a}/work")
    with tempfile.TemporaryDirectory() as lower, tempfile.TemporaryDirectory() as merged:
        write(f"{lower}/old", b"content")
        options = f"lowerdir={lower},upperdir={a}/upper,workdir={a}/work"
        subprocess.run(["mount", "-t", "overlay", "overlay", "-o", options, merged], check=True)
        try:
            os.rename(f"{merged}/old", f"{merged}/new")
            equal((os.listdir(merged), read(f"{b}/upper/new")), (["new"], b"content"))
        finally:
            subprocess.run(["umount", merged], check=True)


def file_handles_open_on_a_mount_that_never_saw_the_file(a, b):
    def handle_of(path):
        handle = ctypes.create_string_buffer(struct.pack("Ii", 128, 0), 136)
        mount_id = ctypes.byref(ctypes.c_int())
        checked(libc.name_to_handle_at(AT_FDCWD, path.encode(), handle, mount_id, 0))
        return handle

    def open_on_b(handle):
        return checked(libc.open_by_handle_at(os.open(b, os.O_RDONLY), handle, os.O_RDONLY))

    os.makedirs(f"{a}/x/y/z")
    write(f"{a}/x/file", b"content")
    write(f"{a}/x/deleted")
    file, deleted, directory = (handle_of(f"{a}/x/{name}") for name in ("file", "deleted", "y/z"))
    os.rename(f"{a}/x/file", f"{a}/x/renamed")
    os.unlink(f"{a}/x/deleted")
    equal(os.read(open_on_b(file), 9), b"content")
    equal(os.readlink(f"/proc/self/fd/{open_on_b(directory)}"), f"{b}/x/y/z")
    equal(error_of(open_on_b, deleted), "ESTALE")


def the_birth_time_stays(a, b):
    def birth(path):
        buffer = ctypes.create_string_buffer(256)
        checked(libc.statx(AT_FDCWD, path.encode(), 0, STATX_BTIME, buffer))
        if not struct.unpack_from("I", buffer)[0] & STATX_BTIME:
            return None
        seconds, nanoseconds = struct.unpack_from("qI", buffer, 80)
        return seconds * 10**9 + nanoseconds

    before = time.time_ns()
    write(f"{a}/file")
    after = time.time_ns()
    born = birth(f"{a}/file")
    if tuple(map(int, re.findall(r"\d+", os.uname().release)[:2])) < (6, 6):
        return equal(born, None)  # FUSE has no statx request yet.
    assert born is not None, "no birth time is reported"
    assert before - 10**8 <= born <= after, (before, born, after)
    write(f"{b}/file", b"changed")
    os.utime(f"{b}/file", (1, 1))
    equal([birth(f"{mount}/file") for mount in (a, b)], [born, born])


def inode_flags_protect_files_and_directories(a, b):
    def ioctl(path, command, value=0):
        fd = os.open(path, os.O_RDONLY)
        try:
            return struct.unpack_from("I", fcntl.ioctl(fd, command, struct.pack("I24x", value)))[0]
        finally:
            os.close(fd)

    write(f"{a}/file", b"kept")
    os.mkdir(f"{a}/directory")
    for name in ("file", "directory"):
        ioctl(f"{a}/{name}", SETFLAGS, IMMUTABLE)
        equal(ioctl(f"{b}/{name}", GETFLAGS), IMMUTABLE)
        equal(ioctl(f"{b}/{name}", FSGETXATTR), XFLAG_IMMUTABLE)
        # The kernel does not check the caller's privileges for this form.
        equal(error_of(ioctl, f"{a}/{name}", SETFLAGS32, 0), "ENOTTY")
    for mount in (a, b):
        equal(error_of(os.open, f"{mount}/file", os.O_WRONLY), "EPERM")
        equal(error_of(os.unlink, f"{mount}/file"), "EPERM")
        equal(error_of(write, f"{mount}/directory/new"), "EPERM")

    ioctl(f"{b}/file", FSSETXATTR, XFLAG_APPEND)
    equal(ioctl(f"{a}/file", GETFLAGS), APPEND)
    for flags in (os.O_WRONLY, os.O_WRONLY | os.O_APPEND | os.O_TRUNC):
        equal(error_of(os.open, f"{a}/file", flags), "EPERM")
    os.write(os.open(f"{a}/file", os.O_WRONLY | os.O_APPEND), b"!")
    equal(read(f"{b}/file"), b"kept!")
    equal(error_of(ioctl, f"{a}/file", SETFLAGS, COMPRESS), "ENOTSUP")
    ioctl(f"{a}/file", SETFLAGS, 0)
    os.unlink(f"{b}/file")


def an_xattr_holds_64_kib(a, b):
    write(f"{a}/file")
    value = os.urandom(65536)
    os.setxattr(f"{a}/file", "user.large", value)
    assert os.getxattr(f"{b}/file", "user.large") == value
    equal(error_of(os.setxattr, f"{a}/file", "user.large", value + b"x"), "E2BIG")


def a_negative_seek_offset_is_enxio(a, _):
    write(f"{a}/file", b"content")
    fd = os.open(f"{a}/file", os.O_RDONLY)
    for whence in (os.SEEK_DATA, os.SEEK_HOLE):
        equal([error_of(os.lseek, fd, at, whence) for at in (-1, -(2**63))], ["ENXIO"] * 2)


def times_before_1970_are_exact(a, b):
    write(f"{a}/file")
    for nanoseconds in (-1, -1_750_000_000, -(10**18) + 1, -(2**63) * 10**9):
        os.utime(f"{a}/file", ns=(nanoseconds, nanoseconds))
        for seen in (os.stat(f"{a}/file"), os.stat(f"{b}/file")):
            equal((seen.st_atime_ns, seen.st_mtime_ns), (nanoseconds, nanoseconds))


main(globals())
