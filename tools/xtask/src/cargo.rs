//! Runs cargo and the workspace's binaries.

use std::{
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, Result, bail};

/// The workspace root. Read at run time, because checkouts that share a target directory may share
/// this binary.
pub(crate) fn root() -> PathBuf {
    let here = std::env::var_os("CARGO_MANIFEST_DIR").map(PathBuf::from).unwrap_or_default();
    here.ancestors().nth(2).unwrap_or(Path::new(".")).to_owned()
}

pub(crate) fn cargo(arguments: &[&str]) -> Command {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.args(arguments).current_dir(root());
    // The build script of ring depends on these variables. If they leaked from `cargo xtask`, ring
    // and every crate above it would be compiled again.
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            command.env_remove(name);
        }
    }
    command
}

pub(crate) fn run(mut command: Command) -> Result<()> {
    let status = command.status().with_context(|| format!("start {command:?}"))?;
    if !status.success() {
        bail!("{command:?} failed with {status}");
    }
    Ok(())
}

/// Builds and runs a workspace binary.
pub(crate) fn run_binary(binary: &str, arguments: &[String]) -> Result<()> {
    build(binary)?;
    let mut command = built_binary(binary)?;
    command.args(arguments);
    run(command)
}

/// Builds a binary with the features of the whole workspace, so that dependencies are not rebuilt.
pub(crate) fn build(binary: &str) -> Result<()> {
    run(cargo(&["build", "--release", "--quiet", "--workspace", "--bin", binary]))
}

/// A command for a binary in the directory of this program.
pub(crate) fn built_binary(binary: &str) -> Result<Command> {
    let here = std::env::current_exe().context("find this program")?;
    let mut command = Command::new(here.with_file_name(binary));
    command.current_dir(root());
    Ok(command)
}
