//! Checks that every `Test("name")` in a crate's `bug.rs` names a test function.
//!
//! The test must be in that crate, or in `sim`, which has the tests that need a simulated disk.
//! `cargo xtask bugs` would notice a renamed test too, but only after a full seeded build.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use anyhow::Result;
use proc_macro2::TokenTree;

use super::tokens::{self, Sources, is_ident};

/// Reports the missing tests of the crate in folder `member`.
pub(super) fn check(member: &str, sources: &Sources) -> Result<Vec<String>> {
    let catalog = Path::new(member).join("src/bug.rs");
    let mut missing = BTreeSet::new();
    collect_references(&tokens::parse(&catalog, sources)?.unwrap_or_default(), &mut missing);
    let may_have_test = |file: &&PathBuf| file.starts_with(member) || file.starts_with("tools/sim");
    for file in sources.keys().filter(may_have_test) {
        if missing.is_empty() {
            break;
        }
        remove_defined_tests(&tokens::parse(file, sources)?.unwrap_or_default(), &mut missing);
    }
    let finding =
        |name| format!("{}: no test named `{name}` in `{member}` or `sim`", catalog.display());
    Ok(missing.iter().map(finding).collect())
}

/// Adds the name in every `Test("name")` to `names`.
fn collect_references(tokens: &[TokenTree], names: &mut BTreeSet<String>) {
    for (index, token) in tokens.iter().enumerate() {
        let TokenTree::Group(group) = token else { continue };
        match tokens::children(group).as_slice() {
            [TokenTree::Literal(name), ..] if index > 0 && is_ident(&tokens[index - 1], "Test") => {
                names.insert(name.to_string().trim_matches('"').to_owned());
            }
            inner => collect_references(inner, names),
        }
    }
}

/// Removes from `names` every function that is marked `#[test]` or `#[tokio::test]`.
fn remove_defined_tests(tokens: &[TokenTree], names: &mut BTreeSet<String>) {
    for (index, token) in tokens.iter().enumerate() {
        if let TokenTree::Group(group) = token {
            remove_defined_tests(&tokens::children(group), names);
        } else if let Some((attribute, item)) = tokens::split_attribute(&tokens[index..])
            && (attribute == "test" || attribute.starts_with("tokio::test"))
            && let Some(signature) = item.windows(2).find(|pair| is_ident(&pair[0], "fn"))
        {
            names.remove(&signature[1].to_string());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::check;

    const CATALOG: &str = r#"
        //! Use `Test("example")`.
        bugs! { test_only { A("a", "text", Test("catches_a")), B("b", "text", Simulation) } }
    "#;

    fn findings(file: &str, text: &str) -> Vec<String> {
        let files = [("demo/src/bug.rs", CATALOG), (file, text)];
        check("demo", &files.map(|(file, text)| (file.into(), text.to_owned())).into()).unwrap()
    }

    #[test]
    fn existing_test_passes() {
        for text in [
            "mod tests { #[test] fn catches_a() {} }",
            "#[tokio::test(start_paused = true)] #[ignore] async fn catches_a() {}",
            "proptest! { #[test] fn catches_a(x in 0..9) {} }",
        ] {
            assert_eq!(findings("demo/tests/all.rs", text), [""; 0], "{text}");
        }
    }

    #[test]
    fn test_in_the_simulator_passes() {
        assert_eq!(findings("tools/sim/tests/all.rs", "#[test] fn catches_a() {}"), [""; 0]);
    }

    #[test]
    fn missing_test_is_reported() {
        for (file, text) in [
            ("demo/src/lib.rs", "#[test] fn catches_a_too() {} fn catches_a() {}"),
            ("demo/src/lib.rs", "// #[test] fn catches_a() {}"),
            ("demo2/src/lib.rs", "#[test] fn catches_a() {}"),
        ] {
            let expected = "demo/src/bug.rs: no test named `catches_a` in `demo` or `sim`";
            assert_eq!(findings(file, text), [expected], "{text}");
        }
    }
}
