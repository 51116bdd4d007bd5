"""The part of an archive with an unfinished job, and the commands of an `undelete`.

One map of the job is done. The other waits for a file, which only `change` creates.
"""

import subprocess
import sys
from collections.abc import Iterator

from create import MOUNT, PROGRAM, SCRATCH, run
from node import LOG, NODE, mounted, query, select, wait_until

DIRECTORY = MOUNT / "unfinished"
# The job goes on at each start, so the manifest has nothing of its output.
OUTPUT = DIRECTORY / "output"
GATE = SCRATCH / "gate"
# Each map leaves a file here when it begins.
BEGUN = SCRATCH / "begun"
INPUTS = {"first": "quick\n", "second": "slow\n"}
MAPPER = f"""#!/bin/sh
read -r word
touch {BEGUN}/$word
[ $word = quick ] || until [ -e {GATE} ]; do sleep 0.1; done
printf '%s\\t1\\n' $word
"""


def fill() -> None:
    BEGUN.mkdir()
    BEGUN.chmod(0o777)
    with mounted(MOUNT):
        (DIRECTORY / "input").mkdir(parents=True)
        for name, text in INPUTS.items():
            (DIRECTORY / "input" / name).write_text(text)
        (SCRATCH / "map").write_text(MAPPER)
        (MOUNT / "input").write_text("overwritten by mistake\n")
        run(PROGRAM, "undelete", MOUNT / "input", "--snapshot=monday", "--replace")
    # The snapshot would expire after three days, so only the log and its digest cover it.
    for snapshot in query("snapshot", "ls", NODE, "--no-space")["snapshots"]:
        if snapshot["before_undelete"]:
            run(PROGRAM, "snapshot", "delete", NODE, snapshot["name"])
    paths = ["-input", "/unfinished/input", "-output", "/unfinished/output"]
    programs = ["-file", "map", "-mapper", "sh map", "-reducer", "cat", "-numReduceTasks", "1"]
    volume = ["--cluster", str(NODE), "--volume", "main"]
    command = [str(PROGRAM), "mr", "streaming", *volume, *paths, *programs]
    with LOG.open("ab") as log:
        subprocess.Popen(command, cwd=SCRATCH, stdout=log, stderr=log)
    wait_until(lambda: len(list(BEGUN.iterdir())) == len(INPUTS), "both maps have begun")


def describe() -> Iterator[dict[str, object]]:
    wait_until(lambda: bool(query("mr", "ls", NODE)), "the job is listed")
    for job in query("mr", "ls", NODE):
        yield {"unfinished": select(job, "job")}


def change() -> None:
    GATE.touch()
    with mounted(MOUNT):
        wait_until((OUTPUT / "_SUCCESS").exists, "the job has ended")
        if (OUTPUT / "part-00000").read_text() != "quick\t1\nslow\t1\n":
            sys.exit("the resumed job has a wrong result")
