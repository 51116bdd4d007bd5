"""`copy_file_range` on B, whose metrics are at `metrics`."""

import mmap
import os
import random

from support import await_requests, equal, error_of, main, read, requests, spawn, wait, write

MIB = 1 << 20
NOBODY = 65534


def copy(source, target, length, source_offset=0, target_offset=0):
    done = 0
    while step := os.copy_file_range(
        source, target, length - done, source_offset + done, target_offset + done
    ):
        done += step
    return done


def data_stays_in_the_daemon_and_holes_stay_holes(a, b, metrics):
    size, data = 5000 * MIB, os.urandom(3 * MIB)
    with open(f"{a}/source", "wb") as file:
        for offset in 0, 4500 * MIB:
            os.pwrite(file.fileno(), data, offset)
        file.truncate(size)
    source = os.open(f"{b}/source", os.O_RDONLY)
    target = os.open(f"{b}/copy", os.O_RDWR | os.O_CREAT)
    os.pwrite(target, b"replaced by a hole" * 1000, 10 * MIB)
    await_requests(metrics, "write", 1)
    os.read(os.open(f"{b}/source", os.O_RDONLY | os.O_DIRECT), 1)
    await_requests(metrics, "read", 1)
    count = requests(metrics, lambda: equal(copy(source, target, 2 * size), size), "read", "write")
    equal(count, 0)
    for fd in target, os.open(f"{a}/copy", os.O_RDONLY):
        equal((os.fstat(fd).st_size, os.fstat(fd).st_blocks * 512), (size, 6 * MIB))
        assert os.pread(fd, 11 * MIB, 0) == data + bytes(8 * MIB)
        assert os.pread(fd, 3 * MIB, 4500 * MIB) == data


def copies_match_a_model_beside_mappings_and_another_mount(a, b, _metrics):
    rng, size = random.Random(1), 3 * MIB
    models = [bytearray(size), bytearray(size)]
    fds = [os.open(f"{b}/{number}", os.O_RDWR | os.O_CREAT) for number in range(2)]
    for fd in fds:
        os.ftruncate(fd, size)
    mappings = [mmap.mmap(fd, size) for fd in fds]
    for step in range(150):
        one, other = rng.randrange(2), rng.randrange(2)
        start, to, length = rng.randrange(size), rng.randrange(size), rng.randrange(1, size // 2)
        stored = rng.randbytes(min(rng.randrange(9000), size - start))
        part = slice(start, start + len(stored))
        mappings[one][part] = models[one][part] = stored
        start = max(0, start - rng.randrange(20000))
        if one == other and abs(start - to) < length:
            continue
        copied = models[one][start : start + length]
        equal(copy(fds[one], fds[other], length, start, to), len(copied), step)
        models[other][to : to + len(copied)] = copied
        assert mappings[other][:] == models[other][:size], step
        assert read(f"{a if step % 5 == 0 else b}/{other}") == models[other], step


def a_copy_clears_setuid_and_honors_o_sync(_a, b, metrics):
    write(f"{b}/source", b"data")
    write(f"{b}/program")
    os.chmod(f"{b}/program", 0o4777)
    source, target = os.open(f"{b}/source", os.O_RDONLY), os.open(f"{b}/program", os.O_WRONLY)

    def as_nobody():
        os.setresuid(NOBODY, NOBODY, NOBODY)
        equal(copy(source, target, 4), 4)

    equal(wait(spawn(as_nobody)), 0)
    equal(os.fstat(target).st_mode & 0o7777, 0o777)
    synced = os.open(f"{b}/synced", os.O_WRONLY | os.O_CREAT | os.O_DSYNC)
    await_requests(metrics, "write", 1)
    copy(source, synced, 4)
    await_requests(metrics, "write", 2)


def a_quota_ends_a_copy_of_a_snapshot(a, b, _metrics):
    """`limited` has a quota of 4 MiB, and the snapshot `first` has the file `large`."""
    source = os.open(f"{b}/.snapshots/first/large", os.O_RDONLY)
    target = os.open(f"{b}/limited/copy", os.O_WRONLY | os.O_CREAT)
    done = os.copy_file_range(source, target, 9 * MIB)
    assert 0 < done <= 4 * MIB, done
    equal(error_of(os.copy_file_range, source, target, 9 * MIB), "EDQUOT")
    equal(os.fstat(target).st_size, done)
    assert read(f"{a}/limited/copy") == read(f"{a}/large")[:done]


if __name__ == "__main__":
    main(globals())
