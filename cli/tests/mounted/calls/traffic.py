"""What mappings and asynchronous writes cost B, whose metrics are at `metrics`."""

import contextlib
import ctypes
import glob
import itertools
import mmap
import os
import platform
import struct
from http.client import HTTPConnection

from support import (
    TIMEOUT,
    checked,
    equal,
    eventually,
    frozen,
    kill,
    libc,
    main,
    read,
    spawn,
    wait,
    wait_until_blocked,
    write,
)

MIB = 1 << 20
# The numbers of io_setup, io_submit and io_getevents. Newer architectures share the second set.
IO_SETUP, IO_SUBMIT, IO_GETEVENTS = (206, 209, 208) if platform.machine() == "x86_64" else (0, 2, 4)
IOCB_CMD_PWRITE = 1


def fetched(metrics):
    connection = HTTPConnection(metrics, timeout=TIMEOUT)
    connection.request("GET", "/metrics")
    lines = connection.getresponse().read().decode().splitlines()
    series = 'plumeria_volume_bytes_total{direction="read"'
    return sum(float(line.split()[-1]) for line in lines if line.startswith(series))


def fresh_file_is_fetched_once(a, b, metrics):
    content = os.urandom(32 * MIB)
    write(f"{a}/fresh", content)
    # A file counts as fresh when it is opened, so all descriptors are opened at once.
    os.stat(f"{b}/fresh")
    os.utime(f"{a}/fresh")
    files = [os.open(f"{b}/fresh", os.O_RDONLY) for _ in range(8)]
    before = fetched(metrics)
    for file in files:
        with mmap.mmap(file, 0, flags=mmap.MAP_PRIVATE, prot=mmap.PROT_READ) as mapping:
            assert mapping[::4096] == content[::4096]
    times = (fetched(metrics) - before) / len(content)
    assert 0.5 < times < 2, times


def dirty_limit_follows_the_cache(_a, b, _metrics):
    """B has a cache of 16 MiB."""
    device = os.stat(b).st_dev
    name = f"/sys/class/bdi/{os.major(device)}:{os.minor(device)}"
    directory = next(filter(os.path.exists, [f"{name}-fuseblk", name]))

    def is_cache_size(setting):
        return 15 * MIB < int(read(f"{directory}/{setting}")) < 17 * MIB

    eventually(lambda: is_cache_size("max_bytes"), "the limit is set")
    equal(int(read(f"{directory}/strict_limit")), 1)
    equal(int(read(f"{directory}/min_bytes")), 0, "a mount without stores reserves nothing")
    write(f"{b}/mapped", bytes(4096))
    with mmap.mmap(os.open(f"{b}/mapped", os.O_RDWR), 0) as mapping:
        mapping[0] = 1
        mapping.flush()
    eventually(lambda: is_cache_size("min_bytes"), "the limit is reserved")


def map_new_file(path, size):
    file = os.open(path, os.O_RDWR | os.O_CREAT)
    os.ftruncate(file, size)
    os.fsync(file)
    return mmap.mmap(file, 0)


def store_to_all_pages(mapping, column):
    mapping[column::4096] = b"x" * (len(mapping) // 4096)


def lock_moves_only_after_slow_write_back(a, b, _metrics):
    """B has a cache of 16 MiB, so its own dirty limit is below the size of the file."""
    mapping = map_new_file(f"{b}/array", 7 * MIB)
    on_a = os.open(f"{a}/array", os.O_WRONLY)
    store_to_all_pages(mapping, 0)
    mapping.flush()
    store_to_all_pages(mapping, 1)
    with contextlib.ExitStack() as outage:
        for server in glob.glob(f"{os.path.dirname(a)}/data/run/block-*.pid"):
            outage.enter_context(frozen(read(server)))
        # A write waits for the lock, and a stale copy of its page would undo it.
        writer = spawn(os.pwrite, on_a, b"a" * 4096, 7 * MIB - 4096)
        wait_until_blocked(writer)
    equal(wait(writer), 0)
    content = read(f"{a}/array")
    equal(content[1:-4096:4096].count(b"x"), 7 * 256 - 1, "stores")
    mapping.flush()
    equal(set(read(f"{a}/array")[-4096:]), set(b"a"), "the write")


def lock_moves_away_from_endless_stores(a, b, _metrics):
    def store_forever():
        mapping = map_new_file(f"{b}/array", 48 * MIB)
        for column in itertools.count():
            store_to_all_pages(mapping, column % 4096)
            if column == 3:
                write(f"{b}/pass-3")

    writer = spawn(store_forever)
    try:
        eventually(lambda: os.path.exists(f"{a}/pass-3"), "four passes")
        for _ in range(3):
            file = os.open(f"{a}/array", os.O_RDWR)
            equal(os.pread(file, 4, 48 * MIB - 4096), b"xxxx")
            os.close(file)
    finally:
        kill(writer)


def stores_beside_writes_move_with_the_lock(a, b, _metrics):
    """B's writes begin in one dirty page and end in another. A stale copy would undo A's writes."""
    mapping = map_new_file(f"{b}/array", 3 * 4096)
    on_a, on_b = (os.open(f"{mount}/array", os.O_RDWR) for mount in (a, b))
    rounds = ctypes.c_uint64.from_buffer(mmap.mmap(-1, 8))

    def store_and_write():
        while True:
            mapping[0] = mapping[-1] = 1
            os.pwrite(on_b, b"w" * 8192, 2048)
            rounds.value += 1

    writer = spawn(store_and_write)
    try:
        for value in range(1, 101):
            offset = 1 if value % 2 else len(mapping) - 2
            os.pwrite(on_a, bytes([value]), offset)
            later = rounds.value + 10
            eventually(lambda later=later: rounds.value > later, "B writes again")
            equal(os.pread(on_a, 1, offset)[0], value, f"byte {offset}")
    finally:
        kill(writer)


def write_asynchronously(path, count):
    """Submits `count` direct writes of 1 MiB at once, and waits for them."""
    count = int(count)
    file = os.open(path, os.O_RDWR | os.O_CREAT | os.O_DIRECT)
    # The kernel runs a write beyond the end synchronously.
    os.ftruncate(file, count * MIB)
    data = mmap.mmap(-1, MIB)
    data.write(b"x" * MIB)
    address = ctypes.addressof(ctypes.c_char.from_buffer(data))
    request = struct.Struct("QIIHhIQQq16x")
    requests = [
        ctypes.create_string_buffer(
            request.pack(0, 0, 0, IOCB_CMD_PWRITE, 0, file, address, MIB, number * MIB)
        )
        for number in range(count)
    ]
    context, total = ctypes.c_ulong(), ctypes.c_long(count)
    checked(libc.syscall(IO_SETUP, total, ctypes.byref(context)))
    pointers = (ctypes.c_void_p * count)(*map(ctypes.addressof, requests))
    equal(checked(libc.syscall(IO_SUBMIT, context, total, pointers)), count)
    events = ctypes.create_string_buffer(32 * count)
    equal(checked(libc.syscall(IO_GETEVENTS, context, total, total, events, None)), count)
    equal({result for _, _, result, _ in struct.iter_unpack("QQqq", events)}, {MIB})


if __name__ == "__main__":
    main(globals())
