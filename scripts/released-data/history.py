"""The part of an archive with a quarter-hourly schedule, a usage report and backup lineages."""

import sys
from collections.abc import Iterator

from create import MOUNT, PROGRAM, run
from node import NODE, mounted, query, select
from repository import REPOSITORY, backup
from settings import SCHEDULED


def checks() -> list[str]:
    return sorted(path.name for path in (REPOSITORY / "checks").iterdir())


def fill() -> None:
    periods = ("--quarter-hourly=4", "--hourly=24", "--daily=7")
    run(PROGRAM, "snapshot", "schedule", NODE, SCHEDULED, *periods, "--now")
    with mounted(MOUNT):
        query("usage", MOUNT)
    backup("verify", REPOSITORY, "--data-every=30d")


def describe() -> Iterator[dict[str, object]]:
    yield select(query("snapshot", "schedule", NODE, SCHEDULED), "quarter_hourly")
    yield {"usage": query("registry", "get", NODE, "/cluster/usage/main")["data"]}
    for row in backup("ls", REPOSITORY)["backups"]:
        yield select(row, "id", "lineage")
    yield {"checks": checks()}


def change() -> None:
    before = checks()
    backup("verify", REPOSITORY, "--data-every=30d")
    if checks() == before:
        sys.exit("the rotating check has not advanced")
