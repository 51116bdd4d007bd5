"""Runs rustdoc for its JSON description of each library of a workspace.

The same pass checks the doc comments, including those of private items and of programs.
rustdoc is called directly. `cargo doc` would pass RUSTC_BOOTSTRAP, which JSON output needs, to
build scripts as well, and cargo would then compile their dependents again.
"""

import json
import os
import subprocess
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

CARGO = Path(__file__).resolve().parents[2] / "cargo"

Json = dict[str, Any]


def document_crate(arguments: Sequence[str], variables: Mapping[str, str]) -> str:
    """Returns the JSON text for one crate, including its hidden and private items."""
    command = ["rustdoc", *arguments, "--output=-", "--document-private-items"]
    command += ["-Zunstable-options", "--output-format=json", "--document-hidden-items"]
    environment = {**os.environ, **variables, "RUSTC_BOOTSTRAP": "1"}
    return subprocess.check_output(command, env=environment, text=True)


class Workspace:
    """A workspace whose libraries have been type-checked with the features of its usual build."""

    def __init__(self, root: Path, profile: str, variables: Mapping[str, str]) -> None:
        def cargo(*arguments: str) -> str:
            command = [str(CARGO), *arguments, "--locked", "--quiet"]
            environment = {**os.environ, **variables}
            return subprocess.check_output(command, cwd=root, env=environment, text=True)

        metadata = json.loads(
            cargo("metadata", "--format-version=1", "--filter-platform=host-tuple")
        )
        self.members: list[str] = metadata["workspace_members"]
        self.packages = {package["id"]: package for package in metadata["packages"]}
        self.dependencies = {node["id"]: node["deps"] for node in metadata["resolve"]["nodes"]}
        self.cache = Path(metadata["target_directory"]) / "tools/check-api/json"
        self.libraries: dict[str, Json] = {}
        self.programs: list[Json] = []
        self.out_dirs: dict[str, str] = {}
        # rustdoc searches these for indirect dependencies.
        self.artifact_dirs: list[Path] = []
        message_format = "--message-format=json-render-diagnostics"
        for line in cargo(
            "check", f"--profile={profile}", "--workspace", "--lib", "--bins", message_format
        ).splitlines():
            message = json.loads(line)
            if message["reason"] == "build-script-executed":
                self.out_dirs[message["package_id"]] = message["out_dir"]
            elif message["reason"] == "compiler-artifact":
                self.artifact_dirs.append(Path(message["filenames"][0]).parent)
                # The dependencies of build scripts have a second artifact, which is an rlib.
                is_macro = message["target"]["kind"] == ["proc-macro"]
                if message["target"]["kind"] == ["bin"]:
                    self.programs.append(message)
                elif message["filenames"][0].endswith(".so" if is_macro else ".rmeta"):
                    self.libraries[message["package_id"]] = message

    def document(self, lints: str) -> list[Json]:
        """Returns the descriptions of the libraries. `lints` is rustdoc's flag for its warnings."""
        self.cache.mkdir(parents=True, exist_ok=True)
        crates = [self.libraries[it] for it in self.members if it in self.libraries] + self.programs
        with ThreadPoolExecutor(os.cpu_count()) as pool:
            files = list(pool.map(lambda crate: self._json_file(crate, lints), crates))
        pairs = zip(crates, files, strict=True)
        return [
            json.loads(file.read_text()) for it, file in pairs if it["target"]["kind"] == ["lib"]
        ]

    def _json_file(self, crate: Json, lints: str) -> Path:
        """Documents a crate, unless its JSON is newer than its last type check."""
        checked = Path(crate["filenames"][0])
        file = self.cache / f"{checked.stem}.json"
        if not file.exists() or file.stat().st_mtime < checked.stat().st_mtime:
            partial, variables = file.with_suffix(".partial"), self._variables(crate["package_id"])
            partial.write_text(document_crate([*self._arguments(crate), lints], variables))
            partial.replace(file)
        return file

    def _arguments(self, library: Json) -> list[str]:
        member, target = library["package_id"], library["target"]
        (kind,) = target["kind"]
        arguments = [target["src_path"], f"--crate-name={target['name'].replace('-', '_')}"]
        arguments += [f"--crate-type={kind}", "--extern=proc_macro"]
        if kind == "bin":
            arguments.append("--allow=rustdoc::private-intra-doc-links")
            if own := self.libraries.get(member):
                arguments.append(f"--extern={own['target']['name']}={own['filenames'][0]}")
        arguments.append(f"--edition={target['edition']}")
        arguments += [f"-Ldependency={directory}" for directory in self.artifact_dirs]
        arguments += [f'--cfg=feature="{feature}"' for feature in library["features"]]
        for dependency in self.dependencies[member]:
            is_normal = any(use["kind"] is None for use in dependency["dep_kinds"])
            if is_normal and dependency["pkg"] in self.libraries:
                file = self.libraries[dependency["pkg"]]["filenames"][0]
                arguments.append(f"--extern={dependency['name']}={file}")
        return arguments

    def _variables(self, member: str) -> dict[str, str]:
        package = self.packages[member]
        return {
            "CARGO_MANIFEST_DIR": str(Path(package["manifest_path"]).parent),
            "CARGO_PKG_NAME": package["name"],
            "CARGO_PKG_VERSION": package["version"],
            "OUT_DIR": self.out_dirs.get(member, ""),
        }
