"""Real programs that work on one mount and whose results are verified on the other."""

import json
import random
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from cluster import Cluster
from commands import expect_equal, run
from latency import Latency

PROJECT = Path(__file__).resolve().parents[3]
C_FILES = 24
COMMITS = 5
TRANSACTIONS = 25
# The part of the source tree that is the input of the job.
JOB_INPUT = "fs/src"


class SourceTree:
    """This project's source files and a small C program, as a directory and as an archive."""

    def __init__(self, scratch: Path) -> None:
        self.directory = scratch / "source"
        self.archive = scratch / "source.tar"
        self.directory.mkdir()
        run("git", "-C", PROJECT, "archive", "--output", self.archive, "HEAD")
        run("tar", "-C", self.directory, "-xf", self.archive)
        _write_c_program(self.directory / "sum")
        run("tar", "-C", self.directory, "-cf", self.archive, ".")


def _write_c_program(directory: Path) -> None:
    """Writes a program that prints the sum of the numbers below C_FILES."""
    directory.mkdir()
    for number in range(C_FILES):
        (directory / f"term{number}.c").write_text(f"int term{number}(void) {{ return {number}; }}")
    declarations = "".join(f"int term{number}(void);\n" for number in range(C_FILES))
    total = " + ".join(f"term{number}()" for number in range(C_FILES))
    main = f'#include <stdio.h>\n{declarations}int main(void) {{ printf("%d", {total}); }}\n'
    (directory / "main.c").write_text(main)
    rule = "sum: $(patsubst %.c,%.o,$(wildcard *.c))\n\t$(CC) -o $@ $^\n"
    (directory / "Makefile").write_text(rule)


def unpack_and_build(local: Path, remote: Path, source: SourceTree) -> None:
    (local / "tree").mkdir()
    run("tar", "-C", local / "tree", "-xf", source.archive)
    run("diff", "-r", source.directory, remote / "tree")
    run("make", "-C", local / "tree/sum", "-j2")
    expect_equal("output of the program", run(remote / "tree/sum/sum"), str(sum(range(C_FILES))))


def git(local: Path, remote: Path) -> None:
    """Commits the tree, pushes commits from a clone on the other mount, and repacks."""
    identity = ("-c", "user.name=endurance", "-c", "user.email=endurance@localhost")
    origin = ("git", *identity, "-C", local / "tree")
    clone = ("git", *identity, "-C", remote / "clone")
    run(*origin, "init", "--initial-branch", "main")
    run(*origin, "add", "--all")
    run(*origin, "commit", "--message", "Import")
    run("git", "clone", remote / "tree", remote / "clone")
    for number in range(COMMITS):
        (remote / "clone/counter").write_text(str(number))
        run(*clone, "add", "counter")
        run(*clone, "commit", "--message", f"Count to {number}")
        run(*clone, "push", "origin", "HEAD:incoming")
        run(*origin, "merge", "--ff-only", "incoming")
        expect_equal("merged file", (local / "tree/counter").read_text(), str(number))
    run(*origin, "gc", "--prune=now")
    run("git", "-C", remote / "tree", "fsck", "--strict")
    expect_equal("git status", run("git", "-C", remote / "tree", "status", "--porcelain"), "")


def sqlite(local: Path, remote: Path) -> None:
    """Updates one database from both mounts at the same time."""

    def query(mount: Path, sql: str) -> str:
        return run("sqlite3", "-bail", "-cmd", ".timeout 60000", mount / "shared.db", sql)

    def increment(mount: Path) -> None:
        for _ in range(TRANSACTIONS):
            query(
                mount,
                "BEGIN IMMEDIATE; UPDATE counter SET n = n + 1;"
                "INSERT INTO log SELECT n, randomblob(20000) FROM counter; COMMIT;",
            )

    query(local, "CREATE TABLE counter AS SELECT 0 AS n; CREATE TABLE log (n UNIQUE, payload);")
    with ThreadPoolExecutor() as pool:
        list(pool.map(increment, (local, remote)))
    for mount in (local, remote):
        state = query(mount, "PRAGMA integrity_check; SELECT max(n), count(*) FROM log;")
        expect_equal("database", state.split(), ["ok", f"{2 * TRANSACTIONS}|{2 * TRANSACTIONS}"])


def fio(local: Path, remote: Path, size: int, latency: Latency, rng: random.Random) -> None:
    """Writes checksummed blocks in random order, and verifies them on both mounts."""
    job = (
        *("fio", "--name=endurance", f"--size={size}", "--rw=randwrite"),
        *("--bs=32k", "--ioengine=psync", "--fsync=512", f"--randseed={rng.getrandbits(31)}"),
        *("--verify=crc32c", "--verify_fatal=1", "--verify_state_save=0", "--output-format=json"),
        "--clocksource=clock_gettime",
    )
    for mount, mode in ((local, "--do_verify=1"), (remote, "--verify_only=1")):
        started = time.monotonic()
        output = run(*job, f"--filename={mount}/fio.data", mode)
        elapsed = time.monotonic() - started
        result = json.loads(output[output.index("{") :])["jobs"][0]
        expect_equal("bytes that fio verified", result["read"]["io_bytes"], size)
        for call in ("read", "write", "sync"):
            slowest = result[call]["lat_ns"]["max"] / 1e9
            # fio 3.33 sometimes reports the machine's uptime as the latency of a sync. The sampling
            # of threads still finds a long wait in such a run.
            if slowest <= elapsed:
                latency.record(f"{call} of fio", slowest)


def restore_from_snapshot(local: Path, remote: Path, cluster: Cluster) -> None:
    """Deletes the git repository after a snapshot, and copies it back on the other mount."""
    run(cluster.program, "snapshot", "create", cluster.data, "endurance")
    run("rm", "-r", local / "tree")
    mount = next(mount for mount in cluster.mounts if remote.is_relative_to(mount))
    saved = mount / ".snapshots/endurance" / remote.relative_to(mount)
    run("cp", "-a", saved / "tree", remote)
    run(cluster.program, "snapshot", "delete", cluster.data, "endurance")
    run("git", "-C", local / "tree", "fsck", "--strict")
    expect_equal("git status", run("git", "-C", local / "tree", "status", "--porcelain"), "")


def word_count(local: Path, remote: Path, source: SourceTree, program: Path) -> None:
    """Runs a MapReduce job and compares its output with a count of the local files."""
    job_input = local / "tree" / JOB_INPUT
    run(program, "mr", "run", "wordcount", job_input, local / "words", "--all-files", "--raw")
    expected: Counter[bytes] = Counter()
    for file in (source.directory / JOB_INPUT).rglob("*"):
        if file.is_file():
            expected.update(file.read_bytes().split())
    parts = (remote / "words").glob("part-*")
    actual = Counter(line for part in parts for line in part.read_bytes().splitlines())
    actual.subtract(b"%s\t%d" % item for item in expected.items())
    wrong = [line for line, surplus in actual.items() if surplus]
    expect_equal("missing or surplus lines of the job", wrong[:10], [])


def remove_all(mount: Path) -> None:
    run("rm", "-r", *(mount / name for name in ("tree", "clone", "shared.db", "fio.data", "words")))
