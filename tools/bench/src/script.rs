//! Runs the benchmarks that are scripts, on the binaries beside this program.

use std::{env, ffi::OsString, os::unix::process::CommandExt as _, path::Path, process::Command};

use anyhow::{Context as _, Result, ensure};
use clap::Args;

use crate::cluster::find_program;

/// Relative to the root of the repository, where `cargo xtask bench` runs this program.
const SCRIPTS: &str = "tools/bench/scripts";

/// The options of a script, which parses them itself.
#[derive(Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Options {
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<OsString>,
}

/// Replaces this process with the script `name`. Returns only if that fails.
pub(crate) fn run(name: &str, options: &Options) -> Result<()> {
    exec(command(name)?.args(&options.arguments))
}

/// Like [`run`], for a script whose first argument is the `plumeria` binary.
pub(crate) fn run_with_program(name: &str, options: &Options) -> Result<()> {
    exec(command(name)?.arg(find_program()?).args(&options.arguments))
}

fn command(name: &str) -> Result<Command> {
    let script = Path::new(SCRIPTS).join(name);
    ensure!(script.is_file(), "{} is missing: run this in the repository's root", script.display());
    let mut binaries = find_program()?;
    binaries.pop();
    let mut command = Command::new(script);
    if env::var_os("PLUMERIA_BIN").is_none() {
        command.env("PLUMERIA_BIN", &binaries);
    }
    let path = env::var_os("PATH").unwrap_or_default();
    command.env("PATH", env::join_paths([binaries].into_iter().chain(env::split_paths(&path)))?);
    Ok(command)
}

fn exec(command: &mut Command) -> Result<()> {
    Err(command.exec()).with_context(|| format!("start {}", command.get_program().display()))
}
