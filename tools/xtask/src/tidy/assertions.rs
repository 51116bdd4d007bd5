//! Finds debug assertions, which neither CI nor a release runs.

use std::path::Path;

pub(super) fn check(file: &Path, text: &str, findings: &mut Vec<String>) {
    let is_used = |suffix| text.contains(&format!("debug_assert{suffix}"));
    if ["!", "_eq!", "_ne!", "_matches!", "ions"].into_iter().any(is_used) {
        findings.push(format!("{}: CI runs no debug assertions; use `assert!`", file.display()));
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_the_macros_are_found() {
        for (suffix, count) in [("!(a)", 1), ("_eq!(a, b)", 1), ("()", 0)] {
            let mut findings = Vec::new();
            super::check("a.rs".as_ref(), &format!("debug_assert{suffix}"), &mut findings);
            assert_eq!(findings.len(), count, "{suffix}");
        }
    }
}
