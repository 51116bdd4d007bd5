"""Backs up a randomly changing tree to a directory and to an S3 server, and checks with rsync.

Each backup must equal its snapshot, and `snapshot diff` must list what rsync lists. A standby
cluster restores each backup from S3 beside a read replica. At the end the first cluster is stopped,
and the backups that a prune has kept are compared again. Needs root.
"""

import argparse
import contextlib
import json
import os
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import compare
import s3
from workload import Workload, running

LAUNCHER = Path(__file__).resolve().parents[2] / "cluster"
S3_REPOSITORY = f"s3://{s3.BUCKET}/site one"
TIMEOUT_SECONDS = 300


def launcher(*arguments: object) -> str:
    return subprocess.check_output([LAUNCHER, *map(str, arguments)], text=True).strip()


def plumeria(*arguments: object) -> dict[str, Any]:
    command = ["plumeria", "--json", *map(str, arguments)]
    done = subprocess.run(command, stdout=subprocess.PIPE, timeout=TIMEOUT_SECONDS, check=False)
    assert done.returncode == 0, f"{command} failed: {done.stdout!r}"
    result: dict[str, Any] = json.loads(done.stdout)
    return result


def assert_refused(reason: str, variables: dict[str, str], *arguments: object) -> None:
    # A refused connection is tried again until the timeout.
    timeout = "1s" if reason == "Connection refused" else "2m"
    command = ["plumeria", f"--timeout={timeout}", *map(str, arguments)]
    done = subprocess.run(command, env=os.environ | variables, capture_output=True, check=False)
    assert done.returncode == 1 and reason.encode() in done.stderr, f"{command}: {done}"


class Site:
    """A cluster in a scratch directory."""

    def __init__(self, stack: contextlib.ExitStack) -> None:
        self.dir = Path(launcher("new", "backups"))
        stack.callback(launcher, "remove", self.dir)
        self.data, self.main = self.dir / "data", self.empty("main")
        launcher("start", self.dir, self.main, "--no-dashboard")

    def empty(self, name: str) -> Path:
        (self.dir / name).mkdir(exist_ok=True)
        return self.dir / name

    @contextlib.contextmanager
    def mounted(self, name: str, *command: object) -> Iterator[Path]:
        plumeria(*command, self.empty(name), "--detach")
        yield self.dir / name
        plumeria("umount", self.dir / name)

    def snapshot(self, name: str) -> contextlib.AbstractContextManager[Path]:
        return self.mounted(name, "mount", "--snapshot", name, self.data)

    def backup(self, repository: object, *flags: str) -> contextlib.AbstractContextManager[Path]:
        return self.mounted("backup", "backup", "mount", *flags, repository)


def back_up(site: Site, repository: object, workload: Workload) -> dict[str, Any]:
    with running(workload):
        made = plumeria("backup", "create", site.data, repository)
    with site.snapshot(made["snapshot"]) as snapshot, site.backup(repository) as backup:
        compare.assert_equal(snapshot, backup)
        made["digest"] = compare.digest(snapshot)
    return made


def await_replica(expected: Path, replica: Path) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while time.monotonic() < deadline:
        # A step of the replica can make a directory vanish under rsync.
        with contextlib.suppress(subprocess.CalledProcessError):
            if not compare.rsync(expected, replica):
                return
        time.sleep(0.5)
    compare.assert_equal(expected, replica)


def check_diff(site: Site, before: str, after: str) -> int:
    changes = plumeria("snapshot", "diff", site.data, before, after)["changes"]
    with site.snapshot(before) as old, site.snapshot(after) as new:
        return compare.assert_diff(old, new, changes)


def check_refusals(site: Site, server: str) -> None:
    with s3.closed_port() as port:
        create = ("backup", "create", site.data, S3_REPOSITORY)
        assert_refused("Connection refused", s3.variables(port), *create)
    assert_refused("NoSuchBucket", {}, "backup", "init", "s3://missing")
    if server == "rclone":
        wrong = {"AWS_SECRET_ACCESS_KEY": "wrong"}
        assert_refused("check the credentials", wrong, "backup", "ls", S3_REPOSITORY)


def check_standby(site: Site, standby: Site, snapshot: str) -> None:
    mount = ("mount", "--volume=copy", standby.data)
    with site.snapshot(snapshot) as expected, standby.mounted("copy", *mount) as copy:
        compare.assert_equal(expected, copy)
        compare.assert_same_holes(expected, copy)
        quotas = [plumeria("quota", "get", root / "limited") for root in (site.main, copy)]
        assert quotas[0]["max_bytes"] == quotas[1]["max_bytes"] == 1 << 40, quotas
    plumeria("fsck", standby.data, "--volume=copy")


def check_prune(site: Site, repository: object, digests: dict[str, str]) -> None:
    kept = plumeria("backup", "prune", repository, "--keep-last=2")["kept"]
    assert len(kept) == 2, kept
    plumeria("backup", "verify", repository, "--data", "--fsck")
    for each in kept:
        with site.backup(repository, f"--backup={each}") as backup:
            assert compare.digest(backup) == digests[each], f"the prune has changed backup {each}"


def run(stack: contextlib.ExitStack, server: str, options: argparse.Namespace) -> None:
    site, standby = Site(stack), Site(stack)
    port = stack.enter_context(s3.serve(server, site.dir / "s3"))
    os.environ.update(s3.variables(port), PLUMERIA_BACKUP_KEY_FILE=str(site.dir / "key"))
    os.environ["XDG_STATE_HOME"] = str(site.dir / "state")
    repositories = (site.dir / "repository", S3_REPOSITORY)
    for repository in repositories:
        plumeria("backup", "init", repository)
    (site.main / "limited").mkdir()
    plumeria("quota", "set", site.main / "limited", "--bytes=1TiB")
    workload, replica = Workload(site.main / "limited", options.seed), standby.empty("replica")
    digests: dict[str, str] = {}
    for number in range(options.rounds):
        workload.run(options.operations * (1 if number else 2))
        plumeria("snapshot", "create", site.data, f"round-{number}")
        paths = check_diff(site, f"round-{number - 1}", f"round-{number}") if number else 0
        for repository in repositories:
            made = back_up(site, repository, workload)
            assert made["incremental"] == (number > 0), made
            digests[made["id"]] = made["digest"]
        restored = plumeria("backup", "restore", S3_REPOSITORY, standby.data, "--volume=copy")
        assert restored["incremental"] == (number > 0), restored
        if number == 0:
            plumeria("mount", standby.data, replica, "--volume=copy", "-ofollow=6s", "--detach")
        with site.snapshot(made["snapshot"]) as expected:
            await_replica(expected, replica)
        sizes = f"sent {made['sent_bytes']} and restored {restored['written_bytes']} bytes"
        print(f"backups: round {number}: {paths} paths changed; {sizes}", flush=True)
    check_refusals(site, server)
    check_standby(site, standby, made["snapshot"])
    plumeria("stop", site.data)
    for repository in repositories:
        check_prune(site, repository, digests)


def main() -> None:
    parser = argparse.ArgumentParser(prog="scripts/scenarios/backups", description=__doc__)
    parser.add_argument("--install", action="store_true", help="only install the S3 server")
    parser.add_argument("--server", choices=["rclone", "moto"], help="default: what is available")
    parser.add_argument("--rounds", type=int, default=3, help="at least 2")
    parser.add_argument("--operations", type=int, default=60, help="changes in each round")
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    server = s3.install(options.server)
    if options.install:
        return
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        del os.environ[name]
    programs = os.environ.get("PLUMERIA_BIN") or s3.TARGET / "release"
    os.environ["PATH"] = f"{programs}:{os.environ['PATH']}"
    print(f"backups: seed {options.seed}, with {server}", flush=True)
    with contextlib.ExitStack() as stack:
        run(stack, server, options)
    print("backups: passed")


main()
