//! Repository rules that the compiler does not check: crate dependencies, module cycles, the tests
//! of seeded bugs, source file conventions, and paths in documents.

mod assertions;
mod bug_tests;
mod cycles;
mod dependencies;
mod determinism;
mod elapsed_time;
mod gates;
mod job_dependencies;
mod paired_lets;
mod procfs;
mod tokens;

use std::{
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, Result, bail};

/// Checks the workspace at `root` and reports all violations.
pub(crate) fn check(root: &Path) -> Result<()> {
    let files = list_files(root)?;
    let members = dependencies::members(root)?;
    let mut findings = dependencies::check(root, &members)?;
    findings.extend(job_dependencies::check()?);
    let mut sources = tokens::Sources::new();
    for file in &files {
        let bytes =
            std::fs::read(root.join(file)).with_context(|| format!("read {}", file.display()))?;
        let Ok(text) = String::from_utf8(bytes) else { continue };
        match file.extension().and_then(|extension| extension.to_str()) {
            Some("rs") => {
                check_source(file, &text, &mut findings);
                assertions::check(file, &text, &mut findings);
                determinism::check(file, &text, &mut findings);
                elapsed_time::check(file, &text, &mut findings);
                procfs::check(file, &text, &mut findings);
                sources.insert(file.clone(), text);
            }
            Some("md") => check_document(root, file, &text, &mut findings),
            _ => {}
        }
    }
    findings.extend(gates::check(&sources)?);
    findings.extend(paired_lets::check(root, &sources)?);
    for member in &members {
        findings.extend(cycles::check(member, &sources)?);
        findings.extend(bug_tests::check(member, &sources)?);
    }
    if findings.is_empty() {
        return Ok(());
    }
    bail!("{} problems:\n  {}", findings.len(), findings.join("\n  "));
}

/// The tracked files, and the untracked ones that are not ignored.
fn list_files(root: &Path) -> Result<Vec<PathBuf>> {
    let list = git(root, &["ls-files", "--cached", "--others", "--exclude-standard"])?;
    Ok(list.lines().map(PathBuf::from).filter(|file| root.join(file).is_file()).collect())
}

/// Runs git in `root`, and returns its output.
fn git(root: &Path, arguments: &[&str]) -> Result<String> {
    let output =
        Command::new("git").args(arguments).current_dir(root).output().context("run git")?;
    if !output.status.success() {
        bail!("git {} failed: {}", arguments[0], String::from_utf8_lossy(&output.stderr));
    }
    String::from_utf8(output.stdout).context("git's output is not UTF-8")
}

fn read(path: &Path) -> Result<String> {
    std::fs::read_to_string(path).with_context(|| format!("read {}", path.display()))
}

fn check_source(file: &Path, text: &str, findings: &mut Vec<String>) {
    let name = file.display();
    if !text.starts_with("//!") {
        findings.push(format!(
            "{name}: must start with a `//!` comment that says what the file is for"
        ));
    }
    // Each marker is split so that this file passes its own check.
    let markers = [concat!("FIX", "ME"), concat!("TO", "DO"), concat!("XX", "X")];
    for (number, line) in text.lines().enumerate().map(|(index, line)| (index + 1, line)) {
        if !line.is_ascii() {
            findings.push(format!("{name}:{number}: not ASCII"));
        }
        if line.trim_end() != line {
            findings.push(format!("{name}:{number}: trailing whitespace"));
        }
        if line.trim_start().starts_with("pub use") && line.contains("::*") {
            findings.push(format!(
                "{name}:{number}: list the re-exported items instead of using a glob"
            ));
        }
        // A cached test binary may have been compiled in a checkout that no longer exists.
        if line.contains(concat!("env!(\"CARGO_", "MANIFEST_DIR")) {
            findings.push(format!(
                "{name}:{number}: use a relative path; tests run in their crate's directory"
            ));
        }
        if markers.iter().any(|marker| line.contains(marker)) {
            findings.push(format!(
                "{name}:{number}: leftover marker comment; resolve it or open an issue"
            ));
        }
    }
}

/// Checks that paths in backticks exist. A word counts as a path if it contains a slash and its
/// first component exists in the workspace root.
fn check_document(root: &Path, file: &Path, text: &str, findings: &mut Vec<String>) {
    let mut fenced = false;
    for (index, line) in text.lines().enumerate() {
        if line.trim_start().starts_with("```") {
            fenced = !fenced;
        }
        if fenced {
            continue;
        }
        for word in line.split('`').skip(1).step_by(2) {
            let plain = word.chars().all(|c| c.is_ascii_alphanumeric() || "._/-".contains(c));
            let first = word.split('/').next().unwrap_or_default();
            let named = word.contains('/') && !first.is_empty() && root.join(first).exists();
            if plain && named && !root.join(word).exists() {
                findings.push(format!(
                    "{}:{}: path `{word}` does not exist",
                    file.display(),
                    index + 1
                ));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_header_is_reported() {
        let mut findings = Vec::new();
        check_source(Path::new("x.rs"), "fn f() {}\n", &mut findings);
        assert_eq!(findings.len(), 1, "{findings:?}");
    }

    #[test]
    fn compiled_in_checkout_path_is_reported() {
        let mut findings = Vec::new();
        let source = concat!("//! Head.\nenv!(\"CARGO_", "MANIFEST_DIR\")\n");
        check_source(Path::new("x.rs"), source, &mut findings);
        assert_eq!(findings.len(), 1, "{findings:?}");
    }

    #[test]
    fn clean_file_passes() {
        let mut findings = Vec::new();
        check_source(Path::new("x.rs"), "//! Head.\n\nfn f() {}\n", &mut findings);
        assert_eq!(findings, Vec::<String>::new());
    }
}
