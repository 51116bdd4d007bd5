"""Runs the node of `secured.py`, and reads its volumes."""

from __future__ import annotations

import contextlib
import hashlib
import json
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import manifest
from create import MOUNT, PROGRAM, SCRATCH, run

NODE, OTHER_MOUNT, LOG = SCRATCH / "node", SCRATCH / "other", SCRATCH / "node.log"
DISKS = [SCRATCH / f"disk-{number}" for number in (1, 2, 3)]
FAST = SCRATCH / "ssd"
# The directories of two further coordinators.
PEERS = [SCRATCH / name for name in ("second", "third")]
# The directory of a node with the roles `backup` and `s3`.
CLIENT = SCRATCH / "client"
TIMEOUT_SECONDS = 120
MAX_RUN_SECONDS = 300


def wait_until(condition: Callable[[], bool], what: str) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            sys.exit(f"timed out waiting until {what}")
        time.sleep(0.1)


def succeeds(*command: str | Path) -> bool:
    return subprocess.run(command, check=False, capture_output=True).returncode == 0


def query(*arguments: str | Path) -> Any:
    """Runs a command of the program, and returns its JSON output."""
    return json.loads(subprocess.check_output([PROGRAM, *arguments, "--json"]))


def query_lines(*arguments: str | Path) -> list[Any]:
    """Like `query`, for a command that prints one object on each line."""
    output = subprocess.check_output([PROGRAM, *arguments, "--json"])
    return [json.loads(line) for line in output.splitlines()]


def select(row: dict[str, object], *keys: str) -> dict[str, object]:
    """A manifest names its keys, because later releases may add others."""
    return {key: row[key] for key in keys}


def require_same_lines(actual: str, expected: str, problem: str) -> None:
    found, wanted = set(actual.splitlines()), set(expected.splitlines())
    differences = [f"missing: {line}" for line in sorted(wanted - found)]
    differences += [f"unexpected: {line}" for line in sorted(found - wanted)]
    if differences:
        sys.exit("\n".join([f"{problem}:", *differences]))


def launch(directory: Path) -> subprocess.Popen[bytes]:
    with LOG.open("ab") as log:
        return subprocess.Popen([PROGRAM, "run", directory], stdout=log, stderr=log)


def start_nodes() -> list[subprocess.Popen[bytes]]:
    nodes = [launch(directory) for directory in (NODE, *PEERS) if directory.exists()]
    wait_until(lambda: succeeds(PROGRAM, "volume", "ls", NODE), "the node serves")
    return nodes


def stop(*nodes: subprocess.Popen[bytes]) -> None:
    for node in nodes:
        node.terminate()
        if node.wait(TIMEOUT_SECONDS) != 0:
            sys.exit("a node did not stop cleanly")


def kill_everything() -> None:
    """Kills the other processes of this PID namespace at one moment, as a crash would."""
    if os.getpid() != 1:
        sys.exit("this must be the first process of a PID namespace")
    os.kill(-1, signal.SIGSTOP)
    os.kill(-1, signal.SIGKILL)


def limit_run_time() -> None:
    """A call on a mount can block for as long as a recovery fails. Killing the daemon ends it."""

    def expire() -> None:
        time.sleep(MAX_RUN_SECONDS)
        print(f"timed out after {MAX_RUN_SECONDS} s; killing the node", file=sys.stderr)
        kill_everything()

    threading.Thread(target=expire, daemon=True).start()


def crash_node() -> None:
    kill_everything()
    with contextlib.suppress(ChildProcessError):
        while True:
            os.wait()
    run("umount", "--lazy", MOUNT)


@contextlib.contextmanager
def mounted(mountpoint: Path, *flags: str) -> Iterator[Path]:
    run(PROGRAM, "mount", NODE, mountpoint, "--detach", *flags)
    yield mountpoint
    run(PROGRAM, "umount", mountpoint)


@contextlib.contextmanager
def exported(volume: str, *flags: str) -> Iterator[str]:
    """Serves a raw volume, and yields its NBD address."""
    socket = SCRATCH / "disk.sock"
    address = f"nbd+unix:///{volume}?socket={socket}"
    command = [str(PROGRAM), "volume", "export", str(NODE), volume, f"--listen=unix:{socket}"]
    export = subprocess.Popen([*command, *flags], stdout=subprocess.DEVNULL)
    wait_until(lambda: succeeds("nbdinfo", "--size", address), "the raw volume is served")
    yield address
    export.terminate()
    export.wait(TIMEOUT_SECONDS)


def describe_tree(view: str, root: Path) -> Iterator[dict[str, object]]:
    return ({"view": view, **entry} for entry in manifest.describe_tree(root, root))


def describe_raw(volume: str, flag: str) -> dict[str, object]:
    with exported(volume, flag) as address:
        content = subprocess.check_output(["nbdcopy", address, "-"])
    return {"size": len(content), "sha256": hashlib.sha256(content).hexdigest()}
