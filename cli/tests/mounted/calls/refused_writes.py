"""A write that fails leaves no trace. The directory `q` has a quota of 2 MiB."""

import mmap
import os
import signal
import subprocess

from support import equal, error_of, eventually, frozen, main, read, spawn, wait, wait_until_blocked

PAGE = mmap.PAGESIZE
MIB = 1 << 20
OLD = b"o" * (16 * PAGE + 100)


def cached_file(path):
    fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_TRUNC)
    os.write(fd, OLD)
    os.fsync(fd)
    os.pread(fd, len(OLD), 0)
    return fd


def check(a, b, name, expected):
    for mount in (a, b):
        found = read(f"{mount}/{name}")
        assert found == expected, f"{mount}: {len(found)} bytes, {found.count(b'n')} of them new"


def full_quota(a, b):
    os.ftruncate(cached_file(f"{a}/q/ballast"), 2 * MIB - len(OLD))
    for offset in (0, 5, PAGE, len(OLD) - 1, len(OLD)):
        for end in (len(OLD) + 1, 20 * PAGE, 20 * PAGE + 1):
            fd = cached_file(f"{a}/q/file")
            with mmap.mmap(fd, 0, prot=mmap.PROT_READ) as mapping:
                equal(mapping[:], OLD)
                equal(error_of(os.pwrite, fd, b"n" * (end - offset), offset), "EDQUOT")
                equal(mapping[:].count(b"n"), 0, f"mapped after {offset}..{end}")
            check(a, b, "q/file", OLD)


def short_count(a, b):
    fd = cached_file(f"{a}/q/file")
    os.ftruncate(fd, 2 * MIB)
    old = read(f"{a}/q/file")
    mapping = mmap.mmap(fd, 0, prot=mmap.PROT_READ)
    count = os.pwrite(fd, b"n" * 2 * MIB, PAGE)
    assert 0 < count < 2 * MIB
    equal(mapping[:].count(b"n"), count)
    check(a, b, "q/file", old[:PAGE] + b"n" * count + old[PAGE + count :])


def immutable_file(a, b):
    fd = cached_file(f"{a}/file")
    mapping = mmap.mmap(fd, 0)
    subprocess.run(["chattr", "+i", f"{a}/file"], check=True)
    for offset, length in [(7, 1), (PAGE, PAGE), (PAGE - 1, 3 * PAGE)]:
        os.pread(fd, len(OLD), 0)
        equal(error_of(os.pwrite, fd, b"n" * length, offset), "EPERM")
        equal(os.pread(fd, len(OLD), 0).count(b"n"), 0, offset)
    mapping[:1] = b"n"
    assert error_of(mapping.flush)
    equal(os.pread(fd, 1, 0), b"o")
    check(a, b, "file", OLD)


def killed_writer(a, b):
    other_daemon = int(read(f"{a}/../data/run/mount-mnt2.pid"))
    os.ftruncate(cached_file(f"{a}/q/ballast"), 2 * MIB - 4 * len(OLD))
    fd = cached_file(f"{a}/q/file")
    os.close(cached_file(f"{b}/q/other"))
    mapping = mmap.mmap(fd, 0, prot=mmap.PROT_READ)
    os.pread(fd, len(OLD), 0)
    with frozen(other_daemon):
        # This write waits for the other mount's share of the quota.
        writer = spawn(os.pwrite, fd, b"n" * MIB, 0)
        eventually(lambda: mapping[:1] == b"n", "the kernel changes its page")
        wait_until_blocked(writer)
        os.kill(writer, signal.SIGKILL)
        equal(wait(writer), -signal.SIGKILL)
        equal(os.pread(fd, len(OLD), 0).count(b"n"), 0)
    check(a, b, "q/file", OLD)
    log = read(f"{a}/../data/run/dev.log")
    assert b"lease expired" not in log, "the read has waited for the other mount"


main(globals())
