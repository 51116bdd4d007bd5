"""Makes system calls with arguments from standard input, and checks that the mounts survive.

Each input line is a JSON list of calls, `[call, four integers, name bytes]`. Each output line is
`ok` or a description of the failure. The first output line is the number of calls that exist.
"""

import contextlib
import ctypes
import errno
import fcntl
import json
import os
import stat
import struct
import sys

from support import (
    AT_FDCWD,
    FIEMAP,
    FSGETXATTR,
    FSSETXATTR,
    GETFLAGS,
    GETFLAGS32,
    GETVERSION,
    SETFLAGS,
    SETFLAGS32,
    checked,
    flock_struct,
    libc,
    read,
    write,
)

FAILURES = (errno.EIO, errno.ENOTCONN, errno.ECONNABORTED, errno.ETIMEDOUT)
IOCTLS = (GETFLAGS, SETFLAGS, GETFLAGS32, SETFLAGS32, FSGETXATTR, FSSETXATTR, FIEMAP, GETVERSION)
XATTR_PREFIXES = (b"user.", b"trusted.", b"security.", b"system.", b"")
XATTR_NAMES = (b"system.posix_acl_access", b"system.posix_acl_default", b"security.capability")
NODE_TYPES = (stat.S_IFREG, stat.S_IFCHR, stat.S_IFBLK, stat.S_IFIFO, stat.S_IFSOCK, 0o170000)
LOCK_COMMANDS = (fcntl.F_SETLK, fcntl.F_GETLK, fcntl.F_OFD_SETLK, fcntl.F_OFD_GETLK)
MAX_BUFFER = 1 << 17
i64, u32 = ctypes.c_int64, ctypes.c_uint32


def pick(choices, number):
    return choices[number % len(choices)]


class Calls:
    """The calls, on a fresh directory with one file. `n` holds the four integers."""

    def __init__(self, path):
        os.mkdir(path)
        write(f"{path}/file", b"x" * 5000)
        self.directory = os.open(path, os.O_RDONLY)
        self.file = os.open(f"{path}/file", os.O_RDWR)

    def either(self, number):
        return pick((self.file, self.directory), number)

    def call_utimens(self, n, _):
        times = struct.pack("4q", n[0], n[1] % 10**9, n[2], n[3] % 10**9)
        checked(libc.futimens(self.either(n[1]), times))

    def call_write(self, n, _):
        os.pwrite(self.file, b"y" * (n[1] % MAX_BUFFER), n[0])

    def call_read(self, n, _):
        os.pread(self.file, n[1] % MAX_BUFFER, n[0])

    def call_append(self, n, _):
        # Not by name: other calls may have put a FIFO or a device there.
        fd = os.open(f"/proc/self/fd/{self.file}", os.O_WRONLY | os.O_APPEND)
        try:
            os.write(fd, b"z" * (n[0] % MAX_BUFFER))
        finally:
            os.close(fd)

    def call_truncate(self, n, _):
        os.ftruncate(self.file, n[0])

    def call_fallocate(self, n, _):
        mode = pick((0, 1, 3, 16, 17, 8, 32, 64), n[2])
        checked(libc.fallocate(self.file, mode, i64(n[0]), i64(n[1])))

    def call_seek(self, n, _):
        os.lseek(self.file, n[0], pick((os.SEEK_DATA, os.SEEK_HOLE, os.SEEK_END), n[1]))

    def call_copy(self, n, _):
        os.copy_file_range(self.file, self.file, n[2] % MAX_BUFFER, n[0], n[1])

    def call_chmod(self, n, _):
        checked(libc.fchmod(self.either(n[1]), u32(n[0])))

    def call_chown(self, n, _):
        checked(libc.fchown(self.either(n[2]), u32(n[0]), u32(n[1])))

    def call_mknod(self, n, name):
        mode = pick(NODE_TYPES, n[0]) | n[1] & 0o7777
        checked(libc.mknodat(self.directory, name, mode, ctypes.c_uint64(n[2] % 2**32)))

    def call_mkdir(self, n, name):
        checked(libc.mkdirat(self.directory, name, u32(n[0])))

    def call_symlink(self, n, name):
        os.symlink(b"t" * (n[0] % 4097), name, dir_fd=self.directory)
        os.readlink(name, dir_fd=self.directory)

    def call_link(self, _, name):
        os.link(b"file", name, src_dir_fd=self.directory, dst_dir_fd=self.directory)

    def call_rename(self, n, name):
        with contextlib.suppress(FileExistsError):
            os.mknod("source", dir_fd=self.directory)
        checked(libc.renameat2(self.directory, b"source", self.directory, name, n[0] % 8))

    def call_unlink(self, n, name):
        pick((os.unlink, os.rmdir), n[0])(name, dir_fd=self.directory)

    def call_xattr(self, n, name):
        fd, name = self.either(n[0]), pick(XATTR_PREFIXES, n[1]) + name
        os.setxattr(fd, name, b"v" * (n[2] % 65538), n[3] % 4)
        checked(libc.fgetxattr(fd, name, ctypes.create_string_buffer(65536), n[3] % 65537))
        os.listxattr(fd)

    def call_structured_xattr(self, n, _):
        entries = ((1, n[0], 0), (2, n[1], n[1]), (4, n[2], 0), (16, n[3], 0), (32, n[0], 0))
        packed = (struct.pack("<HHI", tag, bits % 8, who % 2**32) for tag, bits, who in entries)
        value = struct.pack("<I", 2) + b"".join(packed)
        os.setxattr(self.either(n[2]), pick(XATTR_NAMES, n[3]), value)

    def call_lock(self, n, _):
        kind = pick((fcntl.F_RDLCK, fcntl.F_WRLCK, fcntl.F_UNLCK), n[3])
        fcntl.fcntl(self.file, pick(LOCK_COMMANDS, n[2]), flock_struct(kind, n[0], n[1]))

    def call_readdir(self, n, _):
        os.lseek(self.directory, n[0], os.SEEK_SET)
        buffer = ctypes.create_string_buffer(MAX_BUFFER)
        checked(libc.getdents64(self.directory, buffer, n[1] % MAX_BUFFER))

    def call_ioctl(self, n, _):
        # The other commands are of an unassigned type, with any direction and size.
        command = pick((*IOCTLS, n[2] & 0xFFFF00FF | 0xEE00), n[0])
        buffer = ctypes.create_string_buffer(struct.pack("2q", n[1], n[3]), 1 << 14)
        checked(libc.ioctl(self.either(n[2]), ctypes.c_ulong(command), buffer))

    def call_open_by_handle(self, n, _):
        handle = ctypes.create_string_buffer(struct.pack("Ii", 128, 0), 136)
        path, mount_id = f"/proc/self/fd/{self.directory}/.".encode(), ctypes.c_int()
        checked(libc.name_to_handle_at(AT_FDCWD, path, handle, ctypes.byref(mount_id), 0))
        # The handle holds the halves of the inode number, then the generation.
        struct.pack_into("2I", handle, 8, (n[0] >> 32) % 2**32, n[0] % 2**32)
        if n[1] % 2:
            struct.pack_into("I", handle, 16, n[2] % 2**32)
        os.close(checked(libc.open_by_handle_at(self.directory, handle, os.O_PATH)))

    def call_fsync(self, n, _):
        os.fsync(self.either(n[0]))


NAMES = [name for name in vars(Calls) if name.startswith("call_")]


def run(a, b, directory, steps):
    calls = Calls(f"{a}/{directory}")
    try:
        for index, numbers, name in steps:
            try:
                getattr(calls, NAMES[index])(numbers, bytes(name))
            except OSError as error:
                if error.errno in FAILURES or error.errno >= 512:
                    return f"{NAMES[index]}{numbers}: {error!r}"
        # The other mount reads what the calls have left, which forces its write-back.
        for entry in os.scandir(f"{b}/{directory}"):
            entry.stat(follow_symlinks=False)
        write(f"{a}/alive", directory.encode())
        return "ok" if read(f"{b}/alive") == directory.encode() else "a write was lost"
    finally:
        os.close(calls.file)
        os.close(calls.directory)


print(len(NAMES), flush=True)
for count, line in enumerate(sys.stdin):
    try:
        print(run(*sys.argv[1:], str(count), json.loads(line)), flush=True)
    except OSError as failure:
        print(repr(failure), flush=True)
