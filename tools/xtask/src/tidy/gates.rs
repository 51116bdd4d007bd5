//! Finds gates on a version that every peer has. A gate lives for one release.

use std::path::Path;

use anyhow::{Context as _, Result};

use super::tokens::{Sources, product_code};

const VERSIONS: &str = "base/wire/src/version.rs";
/// The handshake has a fixed version, so that every release can refuse every other one.
const HANDSHAKE: &str = "const HANDSHAKE: Version = Version(1);";

pub(super) fn check(sources: &Sources) -> Result<Vec<String>> {
    let text = sources.get(Path::new(VERSIONS)).and_then(|text| text.split_once("const VERSIONS"));
    let previous = text.and_then(|(_, rest)| versions(rest).next());
    let previous = previous.with_context(|| format!("{VERSIONS} does not define VERSIONS"))?;
    let others = sources.iter().filter(|(file, _)| *file != Path::new(VERSIONS));
    Ok(others.flat_map(|(file, text)| old_gates(file, text, previous)).collect())
}

fn old_gates(file: &Path, text: &str, previous: u16) -> Vec<String> {
    let code = product_code(file, text).replace(HANDSHAKE, "");
    let describe = |version: u16| {
        format!("{}: every peer has version {version}; delete its gate", file.display())
    };
    versions(&code).filter(|version| *version <= previous).map(describe).collect()
}

/// The numbers in `Version(N)` and `wire::Version(N)`.
fn versions(code: &str) -> impl Iterator<Item = u16> {
    code.match_indices("Version(").filter_map(|(start, name)| {
        let before = code[..start].trim_end_matches("wire::").trim_end_matches("crate::");
        let is_other_name = before.ends_with(|last: char| last.is_alphanumeric() || last == ':');
        code[start + name.len()..].split_once(')').filter(|_| !is_other_name)?.0.parse().ok()
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_the_newest_version_may_have_a_gate() {
        for (file, code, count) in [
            ("fs/src/a.rs", "const SINCE: Version = Version(9);", 1),
            ("fs/src/a.rs", "if peer >= wire::Version(5) {}", 1),
            ("fs/src/a.rs", "if peer >= Version(10) {}", 0),
            ("fs/src/a.rs", "ChainVersion(1), NodeError::Version(0), Version(number)", 0),
            ("fs/tests/a.rs", "Version(4)", 0),
        ] {
            assert_eq!(super::old_gates(file.as_ref(), code, 9).len(), count, "{code}");
        }
    }
}
