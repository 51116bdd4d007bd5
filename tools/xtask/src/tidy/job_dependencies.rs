//! Checks that a job's binary builds without RocksDB and FUSE.
//!
//! A `--workspace` build cannot show this, because it unifies the features of all crates.

use anyhow::{Context as _, Result, bail};

use crate::cargo::cargo;

const PACKAGE: &str = "plumeria-job";
const FORBIDDEN: [&str; 2] = ["librocksdb-sys", "fuser"];

/// Reports the forbidden crates in the dependency tree of the package and its examples.
pub(super) fn check() -> Result<Vec<String>> {
    let output = cargo(&["tree", "--package", PACKAGE, "--prefix", "none"])
        .output()
        .context("start cargo tree")?;
    if !output.status.success() {
        bail!("cargo tree failed: {}", String::from_utf8_lossy(&output.stderr));
    }
    Ok(check_tree(&String::from_utf8_lossy(&output.stdout)))
}

fn check_tree(tree: &str) -> Vec<String> {
    let is_in_tree = |name: &&str| tree.lines().any(|line| line.split(' ').next() == Some(*name));
    let finding = |name: &str| {
        format!("{PACKAGE}: must not depend on `{name}`; see `cargo tree -p {PACKAGE} -i {name}`")
    };
    FORBIDDEN.into_iter().filter(is_in_tree).map(finding).collect()
}

#[cfg(test)]
mod tests {
    use super::check_tree;

    #[test]
    fn only_forbidden_crates_are_reported() {
        assert_eq!(check_tree("plumeria-job v0.3.0 (/fuser)\nfuser-like v1.0.0\n"), [""; 0]);
        assert_eq!(check_tree("fuser v0.21.0\nlibrocksdb-sys v0.19.0 (*)\n").len(), 2);
    }
}
