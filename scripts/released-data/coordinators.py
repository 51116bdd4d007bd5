"""The part of an archive with three coordinators, and checkpoints of both Raft groups.

The third coordinator was stopped before the checkpoints. So its log has all the commands of the
earlier parts, and its next start needs the checkpoints of a leader.
"""

from __future__ import annotations

import hashlib
import sys
from collections.abc import Iterator
from typing import Any

from create import PROGRAM, run
from node import NODE, PEERS, launch, query, select, stop, wait_until

FILLER = "/filler"
FILLER_BYTES = 120_000
# Writes of the filler between two looks at the checkpoints.
ROUND = 40


def groups() -> Any:
    return query("raft", "status", NODE)["groups"]


def positions(key: str) -> list[list[int]]:
    """For each group, that position on every coordinator. One that is down has zero."""
    return [[member.get(key) or 0 for member in group["nodes"]] for group in groups()]


def fill() -> None:
    token = query("token", "create", NODE, "--roles=coordinator", f"--uses={len(PEERS)}")["token"]
    peers = []
    for number, peer in enumerate(PEERS, 1):
        address = ("--advertise=127.0.0.1", f"--port={7400 + 100 * number}")
        run(PROGRAM, "join", peer, token, *address, f"--name={peer.name}")
        peers.append(launch(peer))
    wait_until(lambda: all(len(it["voters"]) == 3 for it in groups()), "three coordinators vote")
    stop(peers[-1])
    # An idle group takes a checkpoint only when it keeps too much of the shared log alive.
    run(PROGRAM, "registry", "create", NODE, FILLER)
    while not all(min(members[:2]) for members in positions("checkpoint")):
        for _ in range(ROUND):
            run(PROGRAM, "registry", "set", NODE, FILLER, "x" * FILLER_BYTES)


def describe() -> Iterator[dict[str, object]]:
    for group in groups():
        yield {"raft": select(group, "group", "voters", "learners")}
    filler = query("registry", "get", NODE, FILLER)
    digest = hashlib.sha256(filler["data"].encode()).hexdigest()
    yield {**select(filler, "version"), "sha256": digest}


def change() -> None:
    """Makes the coordinator that was behind the leader, and compares what it serves."""
    expected = list(describe())
    wait_until(lambda: all(map(min, positions("checkpoint"))), "the third has the checkpoints")
    third = max(groups()[0]["voters"])
    run(PROGRAM, "raft", "transfer", NODE, str(third))
    if list(describe()) != expected:
        sys.exit("the third coordinator has another state")
    run(PROGRAM, "registry", "delete", NODE, FILLER)
