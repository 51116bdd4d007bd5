"""Mappings that outlive changes of their file on another mount."""

import ctypes
import fcntl
import mmap
import os
import random
import struct
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from http.client import HTTPConnection

from support import TIMEOUT, checked, equal, libc, main, read, write

PAGE = mmap.PAGESIZE
MAPPED_BYTES = 8 * PAGE
PUNCH_HOLE, KEEP_SIZE = 2, 1
FILE_BYTES = "plumeria_file_bytes_total"


class Mapping:
    """A shared mapping that may reach beyond the end of its file."""

    def __init__(self, path):
        self.file = os.open(path, os.O_RDWR)
        size = os.fstat(self.file).st_size
        os.ftruncate(self.file, MAPPED_BYTES)
        self.view = mmap.mmap(self.file, MAPPED_BYTES)
        os.ftruncate(self.file, size)
        # A fault beyond the kernel's size gives SIGBUS. The kernel has at least this size.
        self.known_size = size

    def address(self):
        """Unlike an assignment, a call of `ctypes` lets other threads run during its page fault."""
        return ctypes.addressof(ctypes.c_char.from_buffer(self.view))

    def close(self):
        self.view.close()
        os.close(self.file)


def punch(file, offset, length):
    offset, length = (ctypes.c_int64(number) for number in (offset, length))
    checked(libc.fallocate64(file, PUNCH_HOLE | KEEP_SIZE, offset, length))


def change_size(rng, path, mapping, expected):
    """Appends, truncates or extends. Returns a description."""
    size = len(expected)
    if size > MAPPED_BYTES - 2 * PAGE or rng.random() < 0.15:
        size = rng.randint(max(1, size - rng.choice((100, 2 * PAGE))), size)
        os.ftruncate(mapping.file, size)
        del expected[size:]
        return f"truncate to {size}"
    gap, data = rng.choice((0, 0, 20, PAGE)), bytes([rng.randint(1, 255)]) * rng.randint(1, 200)
    call = rng.choice(("append", "append", "pwrite", "pwrite", "ftruncate", "fallocate"))
    if call == "append":
        with open(path, "ab", buffering=0) as log:
            log.write(data)
        expected += data
    elif call == "pwrite":
        os.pwrite(mapping.file, data, size + gap)
        expected += bytes(gap) + data
    else:
        expected += bytes(gap + len(data))
        if call == "ftruncate":
            os.ftruncate(mapping.file, len(expected))
        else:
            os.posix_fallocate(mapping.file, 0, len(expected))
    return f"{call} up to {len(expected)}"


def use_mapping(rng, mapping, expected, context):
    """Loads or stores a byte, mostly near the end. Returns a description."""
    end = min(len(expected), -(-mapping.known_size // PAGE) * PAGE)
    at = rng.randrange(max(0, end - rng.choice((300, 300, MAPPED_BYTES))), end)
    if rng.random() < 0.3:
        equal(mapping.view[at], expected[at], f"the byte at {at}, {context}")
        return f"load {at}"
    mapping.view[at] = expected[at] = rng.randrange(256)
    return f"store {at}"


def run_seed(paths, seed):
    rng, expected, history = random.Random(seed), bytearray(b"x" * 100), []
    write(paths[0], expected)
    mappings = [Mapping(path) for path in paths]
    for _ in range(20):
        which = rng.randrange(2)
        mapping = mappings[which]
        for _ in range(rng.randint(1, 6)):
            kind = rng.random()
            if kind < 0.5:
                step = use_mapping(rng, mapping, expected, f"seed {seed}: {history}")
            elif kind < 0.8:
                step = change_size(rng, paths[which], mapping, expected)
            elif kind < 0.87:
                at = rng.randrange(len(expected))
                length = min(rng.choice((30, 2 * PAGE)), len(expected) - at)
                punch(mapping.file, at, length)
                expected[at : at + length] = bytes(length)
                step = f"punch {length} at {at}"
            elif kind < 0.95:
                mapping.view.flush()
                step = "msync"
            else:
                mapping.known_size = os.fstat(mapping.file).st_size
                equal(mapping.known_size, len(expected), f"seed {seed}: {history}")
                step = "fstat"
            for each in mappings:
                each.known_size = min(each.known_size, len(expected))
            history.append((which, step))
    for mapping in mappings:
        mapping.close()
    for path in paths:
        found = read(path)
        wrong = [at for at, (one, other) in enumerate(zip(found, expected)) if one != other]
        equal((len(found), wrong[:1]), (len(expected), []), f"seed {seed}: {history}")


def random_changes_beside_mappings(a, b, seeds):
    """No two calls overlap, so the file must be what it would be on a local disk."""
    for seed in range(int(seeds)):
        run_seed([f"{mount}/file-{seed}" for mount in (a, b)], seed)


def records_behind_a_mapped_header(a, b):
    """The mounts take turns. Each reads the end from the header, and writes a record there."""
    header = struct.Struct("<Q")
    write(f"{a}/log", header.pack(header.size))
    mappings = [Mapping(f"{mount}/log") for mount in (a, b)]
    records = [bytes([number]) * 150 for number in range(1, 61)]
    for number, record in enumerate(records):
        mapping = mappings[number % 2]
        fcntl.flock(mapping.file, fcntl.LOCK_EX)
        (end,) = header.unpack_from(mapping.view)
        os.pwrite(mapping.file, record, end)
        header.pack_into(mapping.view, 0, end + len(record))
        mapping.view.flush()
        fcntl.flock(mapping.file, fcntl.LOCK_UN)
    for mount in a, b:
        equal(read(f"{mount}/log")[header.size :], b"".join(records))


def write_beside_a_store(a, b):
    """After an append on `b`, a write beyond the former end overlaps or follows a page fault."""
    with ThreadPoolExecutor(1) as thread:
        for number in range(30):
            write(f"{a}/file-{number}", b"x" * 100)
            mapping = Mapping(f"{a}/file-{number}")
            with open(f"{b}/file-{number}", "ab", buffering=0) as log:
                log.write(b"y" * 50)
            overlaps = number % 3 > 0
            if overlaps:
                written = thread.submit(os.pwrite, mapping.file, b"z" * 10, 150)
                ctypes.memset(mapping.address(), ord("s"), 100)
                written.result()
            else:
                mapping.view[:150] = b"s" * 100 + bytes(50)
                os.pwrite(mapping.file, b"z" * 10, 150)
            mapping.close()
            appended = b"y" * 50 if overlaps else bytes(50)
            equal(read(f"{b}/file-{number}"), b"s" * 100 + appended + b"z" * 10, f"file {number}")


def direct_write_beside_a_store(a, b):
    """As above, but the store reaches beyond the former end, where a buffered write would zero."""
    with ThreadPoolExecutor(1) as thread:
        for number in range(60):
            write(f"{a}/file-{number}", b"x" * 100)
            mapping = Mapping(f"{a}/file-{number}")
            file = os.open(f"{a}/file-{number}", os.O_WRONLY | os.O_DIRECT)
            with open(f"{b}/file-{number}", "ab", buffering=0) as log:
                log.write(b"y" * 50)
            stored = bytes([number % 2]) * 120
            written = thread.submit(os.pwrite, file, b"z" * 10, 150)
            ctypes.memmove(mapping.address(), stored, len(stored))
            written.result()
            os.close(file)
            mapping.close()
            equal(read(f"{b}/file-{number}"), stored + b"y" * 30 + b"z" * 10, f"file {number}")


@contextmanager
def repeated(call):
    """Repeats `call` on another thread, with the number of each repetition."""
    stop = threading.Event()

    def repeat():
        count = 0
        while not stop.is_set():
            count += 1
            call(count)

    with ThreadPoolExecutor(1) as thread:
        running = thread.submit(repeat)
        try:
            yield
        finally:
            stop.set()
        running.result()


def stores_beside_overwrites(a, b):
    """One thread stores to a page while another writes to it. Neither undoes the other."""
    counter = struct.Struct("<Q")
    sys.setswitchinterval(0.00001)

    def store(mapping, count):
        equal(counter.unpack_from(mapping.view)[0], count - 1, "the stored number")
        ctypes.memmove(mapping.address(), counter.pack(count), counter.size)

    for flags in 0, os.O_DIRECT:
        write(f"{a}/file", bytes(PAGE))
        mapping = Mapping(f"{a}/file")
        file = os.open(f"{a}/file", os.O_RDWR | flags)
        with repeated(partial(store, mapping)):
            for number in range(1, 1000):
                os.pwrite(file, counter.pack(number), 100)
                equal(counter.unpack_from(mapping.view, 100)[0], number, "the written number")
        contents = mapping.view[:PAGE]
        os.close(file)
        mapping.close()
        equal(read(f"{b}/file"), contents)


def folio_size(a, b, metrics, is_expected_to_be_large):
    """One store makes the kernel write one folio back. A sequential read gets the largest."""
    size = 16 << 20
    write(f"{a}/file", b"x" * size)
    file = os.open(f"{b}/file", os.O_RDWR)
    while os.read(file, 1 << 20):
        pass
    with mmap.mmap(file, size) as view:
        before = written_bytes(metrics)
        view[size // 2] = 1
        view.flush()
        folio = written_bytes(metrics) - before
    os.close(file)
    print(f"Linux {os.uname().release} has folios of {folio} bytes in FUSE files")
    assert PAGE <= folio <= 1 << 20, f"the mount cannot handle a folio of {folio} bytes"
    assert folio == PAGE or is_expected_to_be_large == "true", (
        f"this kernel has folios of {folio} bytes, but the mount assumes single pages"
    )


def written_bytes(metrics):
    connection = HTTPConnection(metrics, timeout=TIMEOUT)
    connection.request("GET", "/metrics")
    lines = connection.getresponse().read().decode().splitlines()
    (line,) = (it for it in lines if it.startswith(FILE_BYTES) and '"write"' in it)
    return int(float(line.split()[-1]))


main(globals())
