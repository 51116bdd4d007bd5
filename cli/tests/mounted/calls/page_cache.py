"""Reads through the page cache by callers that the mount's daemon cannot inspect."""

import itertools
import os
import tempfile

from support import equal, frozen, main, read, spawn, wait, wait_until_blocked, write

PAGE = os.sysconf("SC_PAGESIZE")


def send(descriptor, offset, expected):
    """Unlike `read`, `sendfile` does not fetch the size first."""
    with tempfile.TemporaryFile() as copy:
        os.sendfile(copy.fileno(), descriptor, offset, PAGE)
        equal(os.pread(copy.fileno(), PAGE, 0), expected, f"at {offset}")


def short_reads_after_a_truncation_return_no_zeros(a, b, container):
    """The kernel lowers its size at the first short READ, and so ignores the end of the second."""
    daemon = int(read(f"/proc/{container}/task/{container}/children"))
    for flags, is_deleted in itertools.product((os.O_RDONLY, os.O_RDWR), (False, True)):
        write(f"{a}/log", b"x" * 3 * PAGE)
        os.utime(f"{a}/log", (0, 0))
        descriptor = os.open(f"{b}/log", flags)
        os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_RANDOM)
        os.truncate(f"{a}/log", 40)
        if is_deleted:
            os.unlink(f"{a}/log")
        readers = []
        with frozen(daemon):
            for offset, expected in (2 * PAGE, b""), (0, b"x" * 40):
                readers.append(spawn(send, descriptor, offset, expected))
                wait_until_blocked(readers[-1])
        equal([wait(reader) for reader in readers], [0, 0], f"{flags}, {is_deleted}")
        os.close(descriptor)


main(globals())
