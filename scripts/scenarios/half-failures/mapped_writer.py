"""Stores to every page of a mapped file, over and over, until it is killed."""

import mmap
import sys
from pathlib import Path

PAGES = 1 << 16
BYTE = b"x"


def main(path: Path) -> None:
    with path.open("w+b") as file:
        file.truncate(PAGES * mmap.PAGESIZE)
        mapping = mmap.mmap(file.fileno(), 0)
    while True:
        for page in range(PAGES):
            mapping[page * mmap.PAGESIZE] = BYTE[0]


if __name__ == "__main__":
    main(Path(sys.argv[1]))
