"""Leaves one fault at a time in a cluster of real processes. Needs root.

For each fault, `health` must name it, all mounts must write while it lasts, no call may fail, the
printed remedy must work, and every synced byte must be there. PLUMERIA_BIN is the directory of the
binary.
"""

import argparse
import os
import re
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import slow_links
from faults import COMMANDS, DISK_FAULTS, FAULTS, LINK_FAULTS, Fault
from machines import CLIENTS, SERVERS, CheckFailed, Cluster, Problem, run, start, wait_until
from writers import LARGE_BYTES, SMALL_BYTES, Writers

KINDS = {"all": FAULTS, "disks": DISK_FAULTS, "links": LINK_FAULTS}
MAX_PAUSE_SECONDS = 45
# With these faults, the failure of another machine would stop the writers.
WITHOUT_MARGIN = (
    "server-link",
    "client-leader-link",
    "filled-data-disk",
    "hung-data-disk",
    "hung-follower-disk",
    "slow-server-port",
)
EXCLUSION = re.compile("out of its chains|lease expired|direct path|leadership was transferred")


def await_problem(cluster: Cluster, fault: Fault) -> Problem:
    seen: list[Problem] = []

    def is_expected(problem: Problem) -> bool:
        return problem["code"] == fault.code and bool(re.search(fault.summary, problem["summary"]))

    def is_named() -> bool:
        seen[:] = cluster.advice() if fault.is_harmless else cluster.problems()
        return any(map(is_expected, seen))

    try:
        wait_until(f"health reports {fault.code}", is_named)
    except CheckFailed as error:
        raise CheckFailed(f"{error}: {seen}") from None
    return next(filter(is_expected, seen))


def check_verdict(cluster: Cluster, fault: Fault) -> None:
    if fault.is_harmless:
        cluster.wait_until_healthy()
    elif not cluster.problems():
        raise CheckFailed("the cluster is called healthy while the fault lasts")


def try_fault(cluster: Cluster, name: str, hold_seconds: float) -> None:
    fault = FAULTS[name]
    run('plumeria raft transfer "$PLUMERIA_CLUSTER" 1', "host1")
    writers = Writers()
    writers.wait_for_progress(3)
    began = time.monotonic()
    fault.cause(cluster)
    problem = await_problem(cluster, fault)
    named = time.monotonic() - began
    if name in WITHOUT_MARGIN:
        wait_until("health says that no machine may fail", cluster.has_no_margin)
    if fault.is_tolerated:
        while time.monotonic() < began + hold_seconds:
            check_verdict(cluster, fault)
            time.sleep(1)
        writers.wait_for_progress(10)
    large, small = (writers.longest_pause(size, began) for size in (LARGE_BYTES, SMALL_BYTES))
    print(f"{name:22} {named:5.1f} s {large:9.1f} s {small:9.1f} s  {problem['summary']}")
    if named > fault.named_within:
        raise CheckFailed(f"health must name {name} within {fault.named_within} s")
    if fault.is_tolerated and max(large, small) > MAX_PAUSE_SECONDS:
        raise CheckFailed(f"{name} may pause a writer for at most {MAX_PAUSE_SECONDS} s")
    for command in COMMANDS.get(name, ()):
        run(command, "host1")
    check_verdict(cluster, fault)
    if fault.remedy not in problem["remedy"]:
        raise CheckFailed(f"the remedy does not say {fault.remedy!r}: {problem['remedy']}")
    fault.repair(cluster, problem["remedy"])
    writers.wait_for_progress(3)
    writers.finish()
    cluster.wait_until_healthy()


def overload(cluster: Cluster, seconds: int) -> None:
    """Saturates the processors and all disks, to which the cluster must not react."""
    before = len(EXCLUSION.findall(str(cluster.logs())))
    places = [f"{machine}/{disk}/lost+found" for machine in SERVERS for disk in ("data", "system")]
    places += [f"{machine}/mnt" for machine in CLIENTS]
    flags = "if=/dev/urandom bs=1M count=100 conv=fsync status=none"
    loops = [f"dd {flags} of={place}/load{number}" for number, place in enumerate(places)]
    loops += [":"] * 4 * (os.cpu_count() or 1)
    loads = [start(f"while ((SECONDS < {seconds})); do {loop}; done") for loop in loops]
    while any(load.poll() is None for load in loads):
        writers = Writers()
        # The deadline applies to each record, so slow progress is enough.
        for _ in range(30):
            writers.wait_for_progress(1)
        writers.finish()
    if any(load.returncode for load in loads):
        raise CheckFailed("a write has failed under overload")
    if reactions := len(EXCLUSION.findall(str(cluster.logs()))) - before:
        raise CheckFailed(f"the logs show {reactions} reactions to overload")
    print(f"{seconds} s of overload: no exclusion, detour or transfer of leadership")


def run_in_namespaces(options: argparse.Namespace) -> None:
    os.chdir(options.inside)
    cluster = Cluster()
    try:
        cluster.set_up()
        cluster.wait_until_healthy()
        if options.overload:
            overload(cluster, options.overload)
        elif options.slow_links:
            slow_links.measure(options.faults, options.slow_links)
        else:
            print(f"{'fault':22} {'named':>7} {'large pause':>11} {'small pause':>11}")
            for name in options.faults or KINDS[options.kind]:
                try_fault(cluster, name, options.hold)
        run('plumeria server scrub "$PLUMERIA_CLUSTER" 2>&1', "host1")
    except CheckFailed as error:
        for file, text in cluster.logs().items():
            print(f"== the end of {file}", *text.splitlines()[-40:], sep="\n")
        sys.exit(f"half-failures: {error}")
    finally:
        cluster.release()


def main() -> None:
    parser = argparse.ArgumentParser(prog="half-failures", description=__doc__)
    parser.add_argument("faults", nargs="*", help=f"any of {', '.join(FAULTS)}")
    parser.add_argument("--kind", choices=KINDS, default="all", help="unless faults are named")
    parser.add_argument("--hold", type=int, default=0, help="the least seconds that a fault lasts")
    parser.add_argument("--overload", type=int, help="seconds of overload, instead of the faults")
    parser.add_argument(
        "--slow-links", type=int, help="seconds for each transfer on a slow link, instead"
    )
    parser.add_argument("--inside", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if unknown := set(options.faults) - set(slow_links.NAMES if options.slow_links else FAULTS):
        parser.error(f"there is no fault {unknown.pop()!r}")
    if options.inside:
        run_in_namespaces(options)
        return
    if directory := os.environ.get("PLUMERIA_BIN"):
        os.environ["PATH"] = f"{Path(directory).absolute()}:{os.environ['PATH']}"
    with tempfile.TemporaryDirectory(prefix="plumeria-half-", dir="/var/tmp") as scratch:
        # The end of these namespaces removes all processes, mounts, loop devices and links.
        isolate = ["unshare", "--net", "--mount", "--pid", "--fork", "--mount-proc"]
        sys.exit(subprocess.call([*isolate, sys.executable, "-uB", *sys.argv, "--inside", scratch]))


main()
