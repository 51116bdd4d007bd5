//! Finds paths into procfs in the product, outside the module that reads it.

use std::path::Path;

const MODULE: &str = "base/world/src/procfs.rs";

pub(super) fn check(file: &Path, text: &str, findings: &mut Vec<String>) {
    let is_test =
        file.iter().any(|part| part == "tests") || file.to_string_lossy().ends_with("tests.rs");
    let code = text.split("\n#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    if code.contains("\"/proc")
        && !is_test
        && !file.starts_with("tools")
        && file != Path::new(MODULE)
    {
        findings.push(format!("{}: use `world::procfs` to read /proc", file.display()));
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_the_product_is_checked() {
        let mut findings = Vec::new();
        for file in ["fs/src/a.rs", "fs/tests/a.rs", super::MODULE] {
            super::check(file.as_ref(), r#"read("/proc/stat")"#, &mut findings);
        }
        assert_eq!(findings, ["fs/src/a.rs: use `world::procfs` to read /proc"]);
    }
}
