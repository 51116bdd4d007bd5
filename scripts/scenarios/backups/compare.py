"""Compares trees, and the output of `snapshot diff`, with what rsync reports."""

import errno
import hashlib
import os
import subprocess
from pathlib import Path
from typing import Any


def rsync(source: Path, target: Path) -> dict[str, str]:
    """The paths that differ, each with rsync's description."""
    flags = ["-naHAXc", "--delete", "--modify-window=-1", "-8", "--out-format=%i|%n"]
    output = subprocess.check_output(["rsync", *flags, f"{source}/", f"{target}/"])
    lines = (os.fsdecode(line).split("|", 1) for line in output.splitlines())
    return {os.path.normpath(f"/{name}"): what for what, name in lines}


def digest(root: Path) -> str:
    """Stands for a tree after its cluster has stopped."""
    flags = ["--acls", "--xattrs", "--sort=name", "--numeric-owner", "--pax-option=delete=atime"]
    return hashlib.sha256(subprocess.check_output(["tar", *flags, "-cC", root, "."])).hexdigest()


def data_ranges(file: Path) -> list[tuple[int, int]]:
    ranges: list[tuple[int, int]] = []
    end = 0
    with file.open("rb") as opened:
        while True:
            try:
                start = os.lseek(opened.fileno(), end, os.SEEK_DATA)
            except OSError as error:
                if error.errno == errno.ENXIO:
                    return ranges
                raise
            end = os.lseek(opened.fileno(), start, os.SEEK_HOLE)
            ranges.append((start, end))


def assert_equal(expected: Path, found: Path) -> None:
    differences = rsync(expected, found)
    assert not differences, f"{found} differs from {expected}: {differences}"


def assert_same_holes(expected: Path, found: Path) -> None:
    for file in expected.rglob("*"):
        if file.is_file() and not file.is_symlink():
            other = found / file.relative_to(expected)
            assert data_ranges(file) == data_ranges(other), f"{other} has other holes"


def assert_diff(before: Path, after: Path, changes: list[dict[str, Any]]) -> int:
    """Returns the number of paths that differ."""

    def with_descendants(root: Path, path: str) -> set[str]:
        top = root / path.lstrip("/")
        below = () if top.is_symlink() else top.rglob("*")
        return {path, *(f"/{each.relative_to(root)}" for each in below)}

    listed = {change["path"] for change in changes}
    for change in changes:
        if change["change"] == "renamed":
            listed |= with_descendants(before, change["old_path"])
            listed |= with_descendants(after, change["path"])
    reported = rsync(after, before)
    # rsync also reports an unchanged name of a file that has got another link.
    differing = {path for path, what in reported.items() if what.strip(" .") != "hf"}
    lacking = {path: reported[path] for path in differing - listed}
    assert not lacking, f"the diff lacks {lacking}"
    assert listed <= reported.keys(), f"the diff has too much: {listed - reported.keys()}"
    return len(listed)
