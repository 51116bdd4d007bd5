"""Finds out what this machine lacks. Each check returns the cause and the remedy, or None."""

from __future__ import annotations

import functools
import os
import re
import shutil
import subprocess
import sys
import tempfile
import urllib.request
from collections.abc import Callable
from typing import Optional

Check = Callable[[], Optional[str]]
# A registry that does not answer within this time counts as unreachable.
REGISTRY_TIMEOUT_SECONDS = 20


def run(script: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(["bash", "-ec", script], capture_output=True, text=True, check=False)


def command_check(script: str, problem: str) -> Check:
    return functools.cache(lambda: problem if run(script).returncode else None)


user_id_0 = command_check('[ "$(id -u)" = 0 ]', "this user is not root: run the tests as root")
# Linux gives the initial user namespace this number.
initial_user_namespace = command_check(
    '[[ ! -e /proc/self/ns/user || $(readlink /proc/self/ns/user) == "user:[4026531837]" ]]',
    "root has only the rights of a user namespace here: run the tests as the host's root",
)
namespaces = command_check(
    "unshare --mount --net --pid --fork --mount-proc true",
    "namespaces are not permitted: run the tests as root, and a container with --privileged",
)
loop_devices = command_check(
    'test -e "$(PATH=$PATH:/usr/sbin losetup --find)"',
    "there are no loop devices: run 'modprobe loop', or a container with --privileged",
)
git = command_check(
    "test -e .git; git rev-parse HEAD", "this is not a git checkout: use 'git clone'"
)
crates = command_check(
    "cargo fetch --locked --target host-tuple",
    "cargo cannot fetch the dependencies: run 'cargo fetch --locked' to see why",
)
crates_io = command_check(
    "cd /; CARGO_NET_RETRY=0 cargo info --registry crates-io fsx",
    "crates.io is unreachable: check the network",
)
may_install = command_check(
    '[ "$(id -u)" = 0 ] || sudo -n true || { : </dev/tty && id -Gn | grep -w sudo; }',
    "this user may not install packages",
)


def root() -> str | None:
    return user_id_0() or initial_user_namespace()


@functools.cache
def fuse() -> str | None:
    result = run("scripts/build/check-fuse")
    return result.stderr.strip() if result.returncode else None


def linux(major: int, minor: int) -> Check:
    running = tuple(map(int, re.findall(r"\d+", os.uname().release)[:2]))
    return lambda: f"Linux is older than {major}.{minor}" if running < (major, minor) else None


def python_3_11() -> str | None:
    is_older = sys.version_info < (3, 11)
    return "python3 is older than 3.11: put a newer one first in PATH" if is_older else None


def node_26() -> str | None:
    found = re.match(r"v(\d+)", run("node --version").stdout)
    is_recent = found is not None and int(found[1]) >= 26
    return None if is_recent else "Node.js 26 is missing: install it from https://nodejs.org"


def reach(name: str, url: str) -> str | None:
    try:
        urllib.request.urlopen(url, timeout=REGISTRY_TIMEOUT_SECONDS).close()
    except OSError as error:
        return f"{name} is unreachable ({error}): check the network"
    return None


@functools.cache
def pypi() -> str | None:
    # Only pip knows how to reach an index that the user has configured.
    if "index-url" in run(f"{sys.executable} -m pip config list").stdout:
        return None
    return reach("PyPI", "https://pypi.org/simple/pip/")


@functools.cache
def conda_forge() -> str | None:
    return reach("conda-forge", "https://conda.anaconda.org/conda-forge/noarch/repodata.json.zst")


@functools.cache
def debian() -> str | None:
    apt = f"apt-get -qq -o Acquire::Retries=0 -o Acquire::http::Timeout={REGISTRY_TIMEOUT_SECONDS}"
    update = f"{'sudo' if user_id_0() else ''} {apt} update"
    with tempfile.TemporaryDirectory() as scratch:
        fetch = f"{apt} download hostname"
        result = run(f"cd '{scratch}'; {fetch} || {{ {update} || true; {fetch}; }}")
    return "Debian's mirror is unreachable" if result.returncode else None


@functools.cache
def installed_packages() -> set[str]:
    listing = run("dpkg-query -W -f '${db:Status-Status} ${Package}\\n'").stdout
    return set(re.findall("^installed (.*)", listing, re.MULTILINE))


def packages(names: list[str]) -> str | None:
    if not (missing := " ".join(name for name in names if name not in installed_packages())):
        return None
    if not shutil.which("dpkg-query"):
        return f"this is not Debian: install the equivalents of {missing}, and set REQUIRE_ALL=1"
    problem = may_install() or debian()
    return problem and f"{problem}: install {missing}"
