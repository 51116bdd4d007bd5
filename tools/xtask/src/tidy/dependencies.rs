//! The allowed dependencies between workspace crates, checked against the manifests.
//!
//! ARCHITECTURE.md explains the layering; this table enforces it. Dev-dependencies are exempt.

use std::path::Path;

use anyhow::{Context as _, Result};

/// The workspace crates that a crate may depend on.
enum Allowed {
    Only(&'static [&'static str]),
    AllExcept(&'static [&'static str]),
}

const ALLOWED: &[(&str, Allowed)] = &[
    ("raft", Allowed::Only(&[])),
    ("macros", Allowed::Only(&[])),
    ("world", Allowed::Only(&["macros"])),
    ("metrics", Allowed::Only(&[])),
    ("wire", Allowed::Only(&["world"])),
    ("replica", Allowed::Only(&["raft", "wire", "world", "metrics"])),
    ("lockservice", Allowed::Only(&["replica", "wire", "world", "metrics"])),
    ("blockstore", Allowed::Only(&["replica", "wire", "world", "metrics"])),
    ("fs", Allowed::Only(&["lockservice", "blockstore", "world", "metrics"])),
    ("fuse", Allowed::Only(&["world", "metrics"])),
    ("mount", Allowed::Only(&["fuse", "fs", "world", "metrics"])),
    ("nbd", Allowed::Only(&["blockstore", "world"])),
    ("backup", Allowed::Only(&["blockstore", "world"])),
    ("s3", Allowed::Only(&["fs", "wire", "world", "metrics"])),
    ("mapreduce", Allowed::Only(&["fs", "lockservice", "wire", "world", "metrics"])),
    ("nodes", Allowed::Only(&["lockservice", "wire", "world"])),
    ("monitor", Allowed::Only(&["metrics", "wire", "world"])),
    (
        "client",
        Allowed::Only(&["fs", "lockservice", "blockstore", "nodes", "replica", "wire", "world"]),
    ),
    (
        "runtime",
        Allowed::Only(&[
            "client",
            "monitor",
            "fs",
            "lockservice",
            "blockstore",
            "wire",
            "world",
            "metrics",
        ]),
    ),
    ("csi", Allowed::Only(&["runtime", "client", "fs", "wire", "world"])),
    (
        "mount-service",
        Allowed::Only(&[
            "mount",
            "fuse",
            "runtime",
            "client",
            "monitor",
            "fs",
            "lockservice",
            "blockstore",
            "wire",
            "world",
            "metrics",
        ]),
    ),
    (
        "s3-service",
        Allowed::Only(&[
            "client", "fs", "metrics", "monitor", "nodes", "runtime", "s3", "wire", "world",
        ]),
    ),
    (
        "backup-service",
        Allowed::Only(&[
            "backup",
            "blockstore",
            "client",
            "fs",
            "mount-service",
            "nodes",
            "runtime",
            "wire",
            "world",
        ]),
    ),
    ("undelete-service", Allowed::Only(&["runtime", "client", "fs", "world"])),
    (
        "crash-test",
        Allowed::Only(&["faultfs", "mount-service", "fuse", "runtime", "client", "world"]),
    ),
    ("console", Allowed::Only(&["runtime", "client", "monitor", "wire"])),
    (
        "job",
        Allowed::Only(&[
            "console",
            "runtime",
            "client",
            "mapreduce",
            "monitor",
            "fs",
            "lockservice",
            "wire",
            "world",
        ]),
    ),
    (
        "server",
        Allowed::AllExcept(&["console", "cli", "sim", "launcher", "bench", "fuzz", "xtask"]),
    ),
    ("cli", Allowed::AllExcept(&["sim", "launcher", "bench", "fuzz", "xtask"])),
    ("sim", Allowed::AllExcept(&["cli", "bench", "fuzz", "xtask"])),
    ("fuzz", Allowed::AllExcept(&["cli", "sim", "bench", "xtask"])),
    ("faultfs", Allowed::Only(&[])),
    ("launcher", Allowed::Only(&[])),
    ("workloads", Allowed::Only(&[])),
    ("bench", Allowed::AllExcept(&[])),
    // `xtask` must build even when the product does not.
    ("xtask", Allowed::Only(&[])),
];

/// Named in findings, so that the reader knows where to change a rule.
const THIS_FILE: &str = file!();

impl Allowed {
    fn permits(&self, dependency: &str) -> bool {
        match self {
            Self::Only(crates) => crates.contains(&dependency),
            Self::AllExcept(crates) => !crates.contains(&dependency),
        }
    }
}

/// The name of the crate in folder `member`.
pub(super) fn crate_name(member: &str) -> &str {
    member.rsplit('/').next().unwrap_or(member)
}

/// Returns the folders of the workspace members.
pub(super) fn members(root: &Path) -> Result<Vec<String>> {
    let manifest = read_manifest(&root.join("Cargo.toml"))?;
    let members = manifest.get("workspace").and_then(|workspace| workspace.get("members"));
    let members = members.and_then(toml::Value::as_array).context("read workspace.members")?;
    Ok(members.iter().filter_map(toml::Value::as_str).map(str::to_owned).collect())
}

/// Reports forbidden dependencies, members without a rule, and rules without a member.
pub(super) fn check(root: &Path, members: &[String]) -> Result<Vec<String>> {
    let mut findings = Vec::new();
    let names: Vec<String> = members.iter().map(|member| crate_name(member).to_owned()).collect();
    for member in members {
        let manifest = read_manifest(&root.join(member).join("Cargo.toml"))?;
        findings.extend(check_manifest(member, &manifest, &names));
    }
    for (name, _) in ALLOWED {
        if !names.iter().any(|member| member == name) {
            findings.push(format!("{THIS_FILE}: `{name}` is not a workspace member"));
        }
    }
    Ok(findings)
}

fn check_manifest(member: &str, manifest: &toml::Table, names: &[String]) -> Vec<String> {
    let Some((_, allowed)) = ALLOWED.iter().find(|(name, _)| *name == crate_name(member)) else {
        return vec![format!("{member}: no dependency rule in {THIS_FILE}")];
    };
    ["dependencies", "build-dependencies"]
        .into_iter()
        .filter_map(|section| manifest.get(section)?.as_table())
        .flat_map(toml::Table::keys)
        .filter(|name| names.contains(name) && !allowed.permits(name))
        .map(|name| format!("{member}/Cargo.toml: must not depend on `{name}`; see {THIS_FILE}"))
        .collect()
}

fn read_manifest(path: &Path) -> Result<toml::Table> {
    toml::from_str(&super::read(path)?).with_context(|| format!("parse {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::{ALLOWED, check_manifest};

    fn findings(member: &str, manifest: &str) -> Vec<String> {
        let members: Vec<_> = ALLOWED.iter().map(|(name, _)| (*name).to_owned()).collect();
        check_manifest(member, &toml::from_str(manifest).unwrap(), &members)
    }

    #[test]
    fn allowed_dependencies_pass() {
        let manifest = "[dependencies]\nworld = '1'\ntokio = '1'\n[dev-dependencies]\nfs = '1'";
        assert_eq!(findings("wire", manifest), [""; 0]);
        assert_eq!(findings("sim", "[dependencies]\nclient = '1'"), [""; 0]);
    }

    #[test]
    fn forbidden_dependencies_are_reported() {
        assert_eq!(findings("raft", "[dependencies]\nworld = '1'").len(), 1);
        assert_eq!(findings("sim", "[dependencies]\ncli = '1'\nfs = '1'").len(), 1);
        assert_eq!(findings("xtask", "[build-dependencies]\nworld = '1'").len(), 1);
    }

    #[test]
    fn crate_without_a_rule_is_reported() {
        assert_eq!(findings("unknown", "").len(), 1);
    }
}
