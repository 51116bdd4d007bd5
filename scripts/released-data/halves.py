"""The part of an archive in which two disks have a fast half. The third has none."""

import sys
from collections.abc import Iterator

from create import PROGRAM, run
from node import DISKS, FAST, NODE, query, select, wait_until


def is_settled() -> bool:
    disks = query("disk", "ls", NODE)["disks"]
    return all(disk["state"] == "up" and disk.get("missing_groups") == 0 for disk in disks)


def fill() -> None:
    """Comes before the other parts, because only new metadata goes to a fast half."""
    for disk in DISKS[:2]:
        run(PROGRAM, "disk", "set", NODE, disk, f"--fast={FAST}", "--timeout=2m")
        wait_until(is_settled, "the server is back in its chains")


def describe() -> Iterator[dict[str, object]]:
    if not any(path.stat().st_size for path in FAST.glob("*/extents.metadata/*")):
        sys.exit("no fast half holds metadata")
    for row in query("disk", "ls", NODE)["disks"]:
        yield {"disk": select(row, "server", "path", "fast")}


def change() -> None:
    """Moves an old half back to its disk, and reads every copy."""
    run(PROGRAM, "disk", "set", NODE, DISKS[0], "--no-fast", "--timeout=2m")
    if [path.name for path in FAST.iterdir()] != ["block-102"]:
        sys.exit("the old fast half was not removed")
    run(PROGRAM, "fsck", NODE, "--data")
