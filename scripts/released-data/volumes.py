"""The part of an archive with files, a snapshot, a clone, a quota, a raw volume and a job."""

import shutil
import sys
from collections.abc import Iterator

import create
import manifest
from create import MOUNT, PROGRAM, SCRATCH, run
from node import (
    NODE,
    OTHER_MOUNT,
    describe_raw,
    describe_tree,
    exported,
    mounted,
    query,
    select,
    succeeds,
)

# For each `ls` command, the keys that do not depend on the time or on the free space.
LISTED_KEYS = {
    "node": ("node", "name", "grants", "host", "domain"),
    "volume": ("name", "size_bytes", "clone_of", "snapshots", "copies"),
    "snapshot": ("name", "created", "complete"),
    "quota": ("path", "used_bytes", "max_bytes", "used_inodes", "max_inodes", "state"),
}


def write_raw(label: str, size: int) -> None:
    (SCRATCH / "image").write_bytes(create.numbered(label, size))
    with exported("disk") as address:
        run("nbdcopy", "--flush", SCRATCH / "image", address)


def fill() -> None:
    """Gives the snapshot, the clone and `main` shared blocks and blocks of their own."""
    with mounted(MOUNT):
        create.create_every_type(MOUNT / "types")
        create.create_attributes(MOUNT / "attributes")
        (MOUNT / "team").mkdir()
        run(PROGRAM, "quota", "set", MOUNT / "team", "--bytes=2MiB", "--inodes=100")
        for name in ("shared", "overwritten", "deleted"):
            (MOUNT / "team" / name).write_bytes(create.numbered(name, 200_000))
        run("chattr", "+a", MOUNT / "team/shared")
        (MOUNT / "input").write_text("one two two three three three\n")
        run(PROGRAM, "mr", "run", "wordcount", MOUNT / "input", MOUNT / "words")
        run(PROGRAM, "snapshot", "create", NODE, "monday")
        run(PROGRAM, "volume", "clone", NODE, "main", "trial")
        create.write_at(MOUNT / "team/overwritten", 70_000, b"after the snapshot")
        (MOUNT / "team/deleted").unlink()
    with mounted(OTHER_MOUNT, "--volume=trial"):
        create.write_at(OTHER_MOUNT / "team/overwritten", 140_000, b"in the clone")
        (OTHER_MOUNT / "team/cloned").write_bytes(create.numbered("cloned", 9000))
    run(PROGRAM, "volume", "create", NODE, "disk", "--size=4MiB")
    write_raw("installed", 1 << 20)
    run(PROGRAM, "snapshot", "create", NODE, "installed", "--volume=disk")
    write_raw("updated", 96 << 10)


def describe() -> Iterator[dict[str, object]]:
    """Leaves out the current files of the volume `main`."""
    for flags in (("--snapshot=monday",), ("--volume=trial",)):
        with mounted(OTHER_MOUNT, *flags) as root:
            yield from describe_tree(flags[0], root)
    for flag in ("--read-only", "--snapshot=installed"):
        yield {"raw": flag, **describe_raw("disk", flag)}
    for kind, keys in LISTED_KEYS.items():
        for row in query(kind, "ls", NODE)[f"{kind}s"]:
            yield {kind: select(row, *keys)}
    for job in manifest.describe_jobs(PROGRAM, NODE):
        yield {"job": job["job"], "logs": job["logs"]}


def change() -> None:
    """Checks that the old quota and flag still bind, and that old blocks can be replaced."""
    with mounted(MOUNT):
        if succeeds("fallocate", "--length=2M", MOUNT / "team/too-large"):
            sys.exit("the quota does not apply")
        if succeeds("rm", MOUNT / "team/shared"):
            sys.exit("an append-only file was deleted")
        shutil.rmtree(MOUNT / "types")
        (MOUNT / "team/overwritten").write_bytes(create.numbered("new", 300_000))
    run(PROGRAM, "snapshot", "revert", NODE, "monday")
    with mounted(MOUNT):
        if (MOUNT / "team/overwritten").read_bytes() != create.numbered("overwritten", 200_000):
            sys.exit("the revert did not restore the snapshot's content")
    for flag in ("--volume=main", "--volume=trial", "--snapshot=monday"):
        run(PROGRAM, "fsck", NODE, "--data", flag)
