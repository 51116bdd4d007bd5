//! Finds paths into procfs in the product, outside the module that reads it.

use super::tokens::product_code;
use std::path::Path;

const MODULE: &str = "base/world/src/procfs.rs";

pub(super) fn check(file: &Path, text: &str, findings: &mut Vec<String>) {
    if product_code(file, text).contains("\"/proc") && file != Path::new(MODULE) {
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
