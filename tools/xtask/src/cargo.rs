//! Runs cargo and the workspace's binaries.

use std::{
    ffi::OsStr,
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

/// The build cache, which is the same as that of `make`.
fn target_directory() -> PathBuf {
    let path = |variable| std::env::var_os(variable).map(PathBuf::from);
    let cache = path("XDG_CACHE_HOME").or_else(|| Some(path("HOME")?.join(".cache")));
    path("CARGO_TARGET_DIR").unwrap_or_else(|| cache.unwrap_or_default().join("plumeria/target"))
}

pub(crate) fn cargo(arguments: &[&str]) -> Command {
    cargo_through(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()), arguments)
}

fn cargo_through(program: impl AsRef<OsStr>, arguments: &[&str]) -> Command {
    let mut command = Command::new(program);
    command.args(arguments).current_dir(root()).env("CARGO_TARGET_DIR", target_directory());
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

/// A way to build the workspace. Each selects all crates, because another selection changes the
/// features of the dependencies and compiles them again.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Build {
    /// For lints and docs, with the features of the product.
    Lint,
    /// As in `make test`, with the seeded bugs.
    Test,
    /// As in `make build`.
    Release,
}

impl Build {
    fn profile(self) -> &'static str {
        if self == Self::Release { "release" } else { "ci" }
    }

    /// A cargo command for this build.
    pub(crate) fn cargo(self, arguments: &[&str]) -> Command {
        let mut command = match self {
            Self::Lint | Self::Test => cargo_through(root().join("scripts/cargo"), arguments),
            Self::Release => cargo(arguments),
        };
        let flag = if arguments[0] == "nextest" { "--cargo-profile" } else { "--profile" };
        command.args([flag, self.profile(), "--workspace"]);
        command.args((self == Self::Test).then_some("--all-features"));
        command
    }

    /// Builds a binary, and returns a command that runs it.
    pub(crate) fn binary(self, name: &str) -> Result<Command> {
        run(self.cargo(&["build", "--quiet", "--bin", name]))?;
        let mut command = Command::new(target_directory().join(self.profile()).join(name));
        command.current_dir(root());
        Ok(command)
    }

    /// Builds and runs a binary.
    pub(crate) fn run(self, name: &str, arguments: &[impl AsRef<OsStr>]) -> Result<()> {
        let mut command = self.binary(name)?;
        command.args(arguments);
        run(command)
    }
}

/// A command for the simulator. `make test` has built it already, and sets `PLUMERIA_BIN`.
pub(crate) fn simulator() -> Result<Command> {
    match std::env::var_os("PLUMERIA_BIN") {
        Some(directory) => Ok(Command::new(PathBuf::from(directory).join("plumeria-sim"))),
        None => Build::Test.binary("plumeria-sim"),
    }
}

#[cfg(test)]
mod tests {
    use super::Build;

    #[test]
    fn seeded_bugs_stay_out_of_the_release_directory() {
        let is_seeded =
            |build: Build| build.cargo(&["build"]).get_args().any(|word| word == "--all-features");
        assert!(is_seeded(Build::Test) && !is_seeded(Build::Release));
        assert_ne!(Build::Test.profile(), Build::Release.profile());
    }
}
