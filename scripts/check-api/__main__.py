"""Checks the doc comments, and that the Rust items that each release exported still work.

Compares the workspace with the listings in releases/. Exits with 1 if it finds a break that
releases.toml does not accept.
"""

import argparse
import gc
import os
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path

from compare import find_breaks
from listing import Listing, list_exports, read_listing, write_listing
from rustdoc import Json, Workspace

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]


def listing_file(version: str) -> Path:
    return HERE / "releases" / f"{version}.tsv.xz"


def target_directory() -> Path:
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
    return Path(os.environ.get("CARGO_TARGET_DIR") or cache / "plumeria/target").resolve()


def record(version: str, commit: str) -> None:
    # A type check links nothing, so RocksDB's build script is told that the library exists. That
    # setting would invalidate the usual build, which is why a release has another target directory.
    target = target_directory() / "tools/check-api/target"
    variables = {"CARGO_TARGET_DIR": str(target), "ROCKSDB_LIB_DIR": str(target)}
    with tempfile.TemporaryDirectory() as checkout:
        archive = subprocess.check_output(["git", "archive", commit], cwd=ROOT)
        # With the times of the commit, cargo could take the files for those of another release.
        subprocess.run(["tar", "--extract", "--touch"], input=archive, cwd=checkout, check=True)
        documents = Workspace(Path(checkout), "dev", variables).document("--cap-lints=allow")
    write_listing(list_exports(documents, only_api=True), listing_file(version))


def check(version: str, release: Json, current: Listing) -> bool:
    """Prints the breaks of one release, and returns whether all of them are accepted."""
    accepted = {
        f"{type}::{member}"
        for exception in release.get("exceptions", [])
        for type, members in exception["members"].items()
        for member in members
    }
    released = read_listing(listing_file(version))
    breaks = find_breaks(released, current)
    errors = [f"{item}: {problem}" for item, problem in breaks if item not in accepted]
    for unused in sorted(accepted - {item for item, _ in breaks}):
        errors.append(f"{unused}: is not a break; remove it from releases.toml")
    for error in errors:
        print(f"{version}: {error}")
    print(f"check-api: release {version}: {len(released)} entries, {len(errors)} errors")
    return not errors


def main() -> int:
    # Collections during the parsing of rustdoc's JSON only cost time.
    gc.disable()
    releases = tomllib.loads((HERE / "releases.toml").read_text())
    parser = argparse.ArgumentParser(prog="python3 scripts/checks/check-api", description=__doc__)
    parser.add_argument(
        "--record", choices=releases, help="write the listing of a release from its commit"
    )
    version = parser.parse_args().record
    if version:
        record(version, releases[version]["commit"])
        return 0
    workspace = Workspace(ROOT, "ci", {"CARGO_TARGET_DIR": str(target_directory())})
    current = list_exports(workspace.document("--deny=warnings"))
    results = [check(version, release, current) for version, release in releases.items()]
    return 0 if all(results) else 1


if __name__ == "__main__":
    try:
        sys.exit(main())
    except subprocess.CalledProcessError as error:
        print(f"check-api: `{' '.join(error.cmd[:2])}` failed", file=sys.stderr)
        sys.exit(2)
