"""Writes, overwrites, truncates and deletes large files, and verifies them on the other mount."""

import contextlib
import os
import random
from collections.abc import Iterator
from itertools import zip_longest
from pathlib import Path

from commands import Failure, expect_equal
from latency import Latency

BLOCK = 1 << 20
POOL_BYTES = 16 * BLOCK
ZEROS = memoryview(bytes(BLOCK))


class Contents:
    """The expected contents of a file. Blocks are views of a shared pool, to save memory."""

    def __init__(self) -> None:
        self.size = 0
        self._blocks: dict[int, memoryview] = {}

    def write(self, offset: int, data: memoryview) -> None:
        self.size = max(self.size, offset + len(data))
        while data:
            index, start = divmod(offset, BLOCK)
            part, data = data[: BLOCK - start], data[BLOCK - start :]
            offset += len(part)
            if len(part) < BLOCK:
                block = bytearray(self._blocks.get(index, ZEROS))
                block[start : start + len(part)] = part
                part = memoryview(block)
            self._blocks[index] = part

    def truncate(self, size: int) -> None:
        self.write(size, ZEROS[size % BLOCK :])
        self._blocks = {at: block for at, block in self._blocks.items() if at * BLOCK < size}
        self.size = size

    def read(self, offset: int) -> bytes:
        """The block at an aligned offset, cut at the end of the file."""
        return bytes(self._blocks.get(offset // BLOCK, ZEROS)[: max(0, self.size - offset)])


class LargeFile:
    """Applies each change to a real file and to its expected contents, and times every call."""

    def __init__(self, name: str, latency: Latency, rng: random.Random) -> None:
        self._name = name
        self._latency = latency
        self._rng = rng
        self._pool = memoryview(rng.randbytes(POOL_BYTES))
        self._contents = Contents()
        self.bytes_written = 0

    def create(self, mount: Path, size: int) -> None:
        with self._open(mount, os.O_WRONLY | os.O_CREAT | os.O_EXCL) as fd:
            for offset in range(0, size, BLOCK):
                self._write(fd, offset, BLOCK)

    def overwrite(self, mount: Path, writes: int) -> None:
        """Writes at random unaligned offsets, then syncs."""
        with self._open(mount, os.O_WRONLY) as fd:
            for _ in range(writes):
                offset = self._rng.randrange(self._contents.size)
                self._write(fd, offset, self._rng.randint(1, BLOCK))
            with self._latency.timed(f"fsync of {self._name}"):
                os.fsync(fd)

    def truncate(self, mount: Path, size: int) -> None:
        with self._latency.timed(f"truncate of {self._name}"):
            os.truncate(mount / self._name, size)
        self._contents.truncate(size)

    def delete(self, mount: Path) -> None:
        with self._latency.timed(f"unlink of {self._name}"):
            os.unlink(mount / self._name)
        self._contents = Contents()

    def verify(self, mount: Path) -> None:
        path, size = mount / self._name, self._contents.size
        with self._open(mount, os.O_RDONLY) as fd:
            with self._latency.timed(f"stat of {self._name}"):
                expect_equal(f"size of {path}", os.fstat(fd).st_size, size)
            for offset in range(0, size + BLOCK, BLOCK):
                with self._latency.timed(f"read of {self._name}"):
                    actual = os.pread(fd, BLOCK, offset)
                expected = self._contents.read(offset)
                if actual != expected:
                    pairs = enumerate(zip_longest(actual, expected), offset)
                    wrong = next(at for at, (left, right) in pairs if left != right)
                    raise Failure(f"{path} has wrong data at byte {wrong}")

    def _write(self, fd: int, offset: int, length: int) -> None:
        start = self._rng.randrange(POOL_BYTES - length)
        data = self._pool[start : start + length]
        with self._latency.timed(f"write to {self._name}"):
            written = os.pwrite(fd, data, offset)
        expect_equal(f"bytes written to {self._name}", written, length)
        self._contents.write(offset, data)
        self.bytes_written += length

    @contextlib.contextmanager
    def _open(self, mount: Path, flags: int) -> Iterator[int]:
        with self._latency.timed(f"open of {self._name}"):
            fd = os.open(mount / self._name, flags, 0o644)
        try:
            yield fd
        finally:
            with self._latency.timed(f"close of {self._name}"):
                os.close(fd)


def exercise(local: Path, remote: Path, size: int, latency: Latency, rng: random.Random) -> int:
    """Runs one round with two files of `size` bytes; returns the bytes written."""
    first, second = LargeFile("large-1", latency, rng), LargeFile("large-2", latency, rng)
    first.create(local, size)
    second.create(remote, size)
    first.overwrite(remote, size // BLOCK // 8)
    first.verify(local)
    second.verify(local)

    # The part that is cut off must read as zeros once the file is extended again.
    cut = rng.randrange(size // 8, size // 4)
    second.truncate(local, cut)
    second.truncate(remote, 2 * cut)
    second.overwrite(local, size // BLOCK // 32)
    second.verify(remote)

    # The new file needs the cache memory and the disk space that the deleted file held.
    first.delete(local)
    first.create(local, size)
    first.verify(remote)
    first.delete(remote)
    second.delete(local)
    return first.bytes_written + second.bytes_written
