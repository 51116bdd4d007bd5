"""Changes a tree at random, with every kind of file and attribute that a backup must keep."""

import contextlib
import itertools
import os
import random
import shutil
import struct
import subprocess
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

NO_ID = 0xFFFFFFFF


class Workload:
    """No name is used twice, so a path always means the same file."""

    def __init__(self, root: Path, seed: int) -> None:
        self.root = root
        self.random = random.Random(seed)
        self.numbers = itertools.count()
        self.directories = [root]
        self.files: list[Path] = []

    def run(self, operations: int) -> None:
        changes: list[Callable[[Path], object]] = [
            self.overwrite,
            self.overwrite,
            self.append,
            self.truncate,
            self.write_after_hole,
            self.punch_hole,
            self.set_attribute,
            self.set_acl,
            lambda file: file.chmod(self.random.choice([0o600, 0o644, 0o4755])),
            lambda file: os.chown(file, self.random.randrange(5), self.random.randrange(5)),
            lambda file: os.link(file, self.new_path()),
            lambda file: self.new_path().symlink_to(file.name),
            lambda _: os.mkfifo(self.new_path()),
            self.rename,
            self.remove,
        ]
        for _ in range(operations):
            draw = self.random.random()
            if draw < 0.4 or not self.files:
                self.files.append(self.new_path())
                self.files[-1].write_bytes(self.data())
            elif draw < 0.5:
                self.change_directory()
            else:
                self.random.choice(changes)(self.random.choice(self.files))

    def new_path(self) -> Path:
        name = self.random.choice(["file", "with space", "gr\u00fcn"])
        return self.random.choice(self.directories) / f"{name}-{next(self.numbers)}"

    def data(self) -> bytes:
        size = int(2 ** self.random.uniform(0, 19))
        return self.random.choice([self.random.randbytes(size), b"text " * (size // 5 + 1)])

    def write_at(self, file: Path, offset: int) -> None:
        with file.open("r+b") as opened:
            opened.seek(offset)
            opened.write(self.data())

    def overwrite(self, file: Path) -> None:
        self.write_at(file, self.random.randint(0, file.stat().st_size))

    def append(self, file: Path) -> None:
        self.write_at(file, file.stat().st_size)

    def write_after_hole(self, file: Path) -> None:
        self.write_at(file, file.stat().st_size + self.random.randrange(1 << 20))

    def truncate(self, file: Path) -> None:
        os.truncate(file, self.random.randint(0, 2 * file.stat().st_size))

    def punch_hole(self, file: Path) -> None:
        offset = self.random.randint(0, file.stat().st_size)
        subprocess.run(["fallocate", "-p", "-o", str(offset), "-l", "70000", file], check=True)

    def set_attribute(self, file: Path) -> None:
        value = self.random.randbytes(self.random.choice([10, 300, 9000]))
        os.setxattr(file, f"user.{self.random.randrange(3)}", value)

    def set_acl(self, file: Path) -> None:
        user = (2, 6, self.random.randrange(1000, 2000))
        entries = [(1, 6, NO_ID), user, (4, 4, NO_ID), (16, 6, NO_ID), (32, 0, NO_ID)]
        acl = struct.pack("<I", 2) + b"".join(struct.pack("<HHI", *entry) for entry in entries)
        os.setxattr(file, "system.posix_acl_access", acl)

    def rename(self, file: Path) -> None:
        self.files.remove(file)
        self.files.append(file.rename(self.new_path()))

    def remove(self, file: Path) -> None:
        self.files.remove(file)
        file.unlink()

    def change_directory(self) -> None:
        old, new = self.random.choice(self.directories), self.new_path()
        draw = self.random.random()
        if draw < 0.7 or new.is_relative_to(old):
            new.mkdir()
            self.directories.append(new)
            return
        is_removed = draw > 0.9
        if is_removed:
            shutil.rmtree(old)
        else:
            old.rename(new)
        for paths in (self.directories, self.files):
            moved = [new / path.relative_to(old) for path in paths if path.is_relative_to(old)]
            paths[:] = [path for path in paths if not path.is_relative_to(old)]
            paths.extend([] if is_removed else moved)


@contextlib.contextmanager
def running(workload: Workload) -> Iterator[None]:
    """Keeps changing the tree meanwhile."""
    stop, failures = threading.Event(), []

    def work() -> None:
        try:
            while not stop.wait(0.02):
                workload.run(1)
        except (OSError, subprocess.SubprocessError) as failure:
            failures.append(failure)

    thread = threading.Thread(target=work)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()
    if failures:
        raise failures[0]
