//! Builds that contain the seeded bugs. Their programs go to a separate directory, so that they
//! never replace the ordinary ones.

use std::{
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, Result};

use crate::cargo::{cargo, root, run};

/// The build with seeded bugs that belongs to an ordinary target directory.
pub(crate) struct Build {
    ordinary_target: PathBuf,
}

impl Build {
    /// Uses the target directory of this program, which is `TARGET/release/xtask`.
    pub(crate) fn locate() -> Result<Self> {
        let program = std::env::current_exe().context("find this program")?;
        let target =
            program.parent().and_then(Path::parent).context("find the target directory")?;
        Ok(Self { ordinary_target: target.to_owned() })
    }

    /// A cargo command for the whole workspace with the seeded bugs compiled in.
    ///
    /// Intermediate files stay in the ordinary directory. Cargo names them by their features, so
    /// nothing is overwritten there and RocksDB is not compiled a second time.
    pub(crate) fn cargo(&self, arguments: &[&str]) -> Command {
        let mut command = cargo(arguments);
        command.args(["--release", "--workspace", "--features", "plumeria-sim/seeded-bugs"]);
        command.env("CARGO_TARGET_DIR", self.target());
        command.env("CARGO_BUILD_BUILD_DIR", &self.ordinary_target);
        command
    }

    /// Builds the simulator and returns a command that runs it.
    pub(crate) fn simulator(&self) -> Result<Command> {
        run(self.cargo(&["build", "--quiet", "--bin", "plumeria-sim"]))?;
        let mut command = Command::new(self.program("plumeria-sim"));
        command.current_dir(root());
        Ok(command)
    }

    /// Where [`Self::cargo`] puts a program.
    fn program(&self, name: &str) -> PathBuf {
        self.target().join("release").join(name)
    }

    fn target(&self) -> PathBuf {
        self.ordinary_target.join("seeded-bugs")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeded_build_has_its_own_directory() {
        let build = Build { ordinary_target: "/target".into() };
        let command = build.cargo(&["build"]);
        let (_, target) = command.get_envs().find(|(name, _)| *name == "CARGO_TARGET_DIR").unwrap();
        let program = Path::new(target.unwrap()).join("release/plumeria");
        assert_eq!(program, build.program("plumeria"));
        assert!(!program.starts_with("/target/release"), "{}", program.display());
    }
}
