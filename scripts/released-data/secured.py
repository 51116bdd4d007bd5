"""Creates or checks the node directory of a release, with every kind of stored state.

The node uses TLS and has three disks. It holds what the modules in PARTS describe, and the journal
of a killed mount whose last commits are only in the journal's replicas. Its CA lasts 20 years, and
the check fails outside that time.

`create` writes ARCHIVE.tar.xz and the manifest ARCHIVE.jsonl. `check` starts the archive, compares
everything with the manifest, and changes it. ARCHIVE ends with the disk version, as in `version-6`.
Both need root, curl, iproute2, nbdcopy, setfacl and xz.
"""

import argparse
import contextlib
import fcntl
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Protocol

import coordinators
import create
import events
import halves
import history
import losses
import manifest
import objects
import repository
import settings
import unfinished
import volumes
from create import MOUNT, PROGRAM, SCRATCH, run
from node import (
    CLIENT,
    DISKS,
    FAST,
    LOG,
    NODE,
    OTHER_MOUNT,
    PEERS,
    crash_node,
    describe_tree,
    limit_run_time,
    mounted,
    require_same_lines,
    start_nodes,
    stop,
    wait_until,
)

ARCHIVED = [NODE, *PEERS, *DISKS, FAST, CLIENT, repository.DIRECTORY]
PACKED = SCRATCH / "packed.tar.xz"
SYNCED_LINES = 20


class Part(Protocol):
    def fill(self) -> None:
        """Stores the state, with the release."""

    def describe(self) -> Iterator[dict[str, object]]:
        """Yields entries of the manifest, which must not depend on today's date."""

    def change(self) -> None:
        """Checks that the state can still be used."""


# Each part with the first disk version whose archive has it. A part builds on the earlier ones, so
# they are changed in reverse order.
PARTS: list[tuple[Part, int]] = [
    (halves, 9),
    (volumes, 5),
    (settings, 6),
    (objects, 6),
    (repository, 6),
    (history, 7),
    (losses, 8),
    (events, 8),
    (coordinators, 9),
    (unfinished, 9),
]


def describe_parts(parts: list[Part]) -> str:
    return "".join(manifest.as_lines(part.describe()) for part in parts)


def describe_main() -> str:
    job = str(unfinished.OUTPUT.relative_to(MOUNT))
    tree = describe_tree("main", MOUNT)
    return manifest.as_lines(entry for entry in tree if not str(entry["path"]).startswith(job))


def syncs_on_replicas() -> bool:
    """A new journal commits on its chain, until the mount has chosen the replicas."""
    probe = b"a probe for the replicas"
    (MOUNT / "log").write_bytes(probe)
    create.fsync(MOUNT / "log")
    return any(probe in path.read_bytes() for path in FAST.glob("*/journals/*"))


def create_node(parts: list[Part]) -> str:
    """Leaves a killed node in SCRATCH and returns its manifest."""
    disks = [f"--disk={disk}" for disk in DISKS]
    run(PROGRAM, "init", NODE, "--advertise=127.0.0.1", "--lease=5s", *disks)
    start_nodes()
    for part in parts:
        part.fill()
    others = describe_parts(parts)
    run(PROGRAM, "mount", NODE, MOUNT, "--detach")
    wait_until(syncs_on_replicas, "the journal has replicas")
    # The reads of this first walk fill the cache, and update the access times.
    describe_main()
    with (MOUNT / "log").open("wb", buffering=0) as log:
        for line in range(SYNCED_LINES):
            log.write(f"synced line {line}\n".encode())
            os.fsync(log.fileno())
    tree = describe_main()
    crash_node()
    return tree + others


def unpack(archive: Path) -> None:
    for directory in ARCHIVED:
        shutil.rmtree(directory, ignore_errors=True)
    run("tar", "-xf", archive)


def with_closed_history(lines: str, actual: str) -> str:
    """A worker closes the main volume's job history to other users, which changes its ctime."""
    entry = re.compile(r'^(\{"view":"main","path":".plumeria/jobs",.*"ctime":)(\d+)', re.MULTILINE)
    ctime = next(entry.finditer(actual))[2]
    return entry.sub(lambda found: found[1].replace("drwxr-xr-x", "drwx------") + ctime, lines)


def compare(expected: str, parts: list[Part]) -> None:
    with mounted(MOUNT):
        jobs = MOUNT / ".plumeria/jobs"
        wait_until(lambda: jobs.stat().st_mode & 0o777 == 0o700, "the job history is closed")
        tree = describe_main()
        actual = tree + describe_parts(parts)
        for name in ("shared", "overwritten", "deleted"):
            if (MOUNT / ".snapshots/monday/team" / name).read_bytes() != create.numbered(
                name, 200_000
            ):
                sys.exit(f".snapshots/monday/team/{name} differs")
    expected = with_closed_history(expected, actual)
    require_same_lines(actual, expected, "the node differs from the manifest")


def check(archive: Path, expected: str, parts: list[Part]) -> None:
    unpack(archive)
    nodes = start_nodes()
    compare(expected, parts)
    stop(*nodes)
    # The second start reads whatever the first one migrated.
    nodes = start_nodes()
    compare(expected, parts)
    for part in reversed(parts):
        part.change()
    stop(*nodes)


def require_journal_replicas() -> None:
    """Checks that the last syncs in PACKED are stored nowhere but in the journal replicas."""
    unpack(PACKED)
    last_line = f"synced line {SYNCED_LINES - 1}\n".encode()
    files = [path for disk in (*DISKS, FAST) for path in disk.rglob("*") if path.is_file()]
    holders = [path for path in files if last_line in path.read_bytes()]
    if not holders or any(path.parent.name != "journals" for path in holders):
        sys.exit("the journal reached its ring before the kill: run this again")


def create_archive(output: Path, parts: list[Part]) -> None:
    expected = create_node(parts)
    names = [directory.name for directory in ARCHIVED if directory.exists()]
    pack = ("tar", "--sparse", "--sort=name", "--numeric-owner", "--use-compress-program=xz -9")
    run(*pack, "-cf", PACKED, *names)
    require_journal_replicas()
    check(PACKED, expected, parts)
    shutil.copy(PACKED, f"{output}.tar.xz")
    Path(f"{output}.jsonl").write_text(expected)


def rerun_in_namespaces() -> int:
    """The archive records paths, ports and a host name, so it gets a machine of its own."""
    namespaces = ["--mount", "--net", "--uts", "--pid", "--fork", "--kill-child", "--mount-proc"]
    environment = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin"}
    # Runs take turns, because removing SCRATCH detaches what another namespace has mounted on it.
    fcntl.flock(os.open(__file__, os.O_RDONLY), fcntl.LOCK_EX)
    SCRATCH.mkdir(exist_ok=True)
    try:
        with tempfile.TemporaryDirectory(prefix="plumeria-released.", dir="/var/tmp") as storage:
            script = [sys.executable, "-B", *sys.argv, f"--storage={storage}"]
            command = ["unshare", *namespaces, *script]
            return subprocess.run(command, check=False, env=environment).returncode
    finally:
        with contextlib.suppress(OSError):
            SCRATCH.rmdir()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("action", choices=["create", "check"])
    parser.add_argument("program", type=Path, help="the plumeria binary")
    parser.add_argument("archive", type=Path, help="for instance cli/tests/released/version-5")
    parser.add_argument("--storage", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.storage is None:
        sys.exit(rerun_in_namespaces())
    archive = options.archive.absolute()
    version = int(archive.name.removeprefix("version-"))
    parts = [part for part, since in PARTS if since <= version]
    run("mount", "--bind", options.storage, SCRATCH)
    run("hostname", create.HOST_NAME)
    run("ip", "link", "set", "lo", "up")
    SCRATCH.chmod(0o755)
    for directory in (MOUNT, OTHER_MOUNT, *DISKS):
        directory.mkdir()
    shutil.copy(options.program, PROGRAM)
    limit_run_time()
    try:
        if options.action == "create":
            create_archive(archive, parts)
        else:
            check(Path(f"{archive}.tar.xz"), Path(f"{archive}.jsonl").read_text(), parts)
    except BaseException:
        print(LOG.read_text() if LOG.exists() else "", file=sys.stderr)
        raise


if __name__ == "__main__":
    main()
