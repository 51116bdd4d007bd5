//! Finds new statements that bind several values at once, as in `let (a, b) = (x, y);`. Their reader
//! must count positions to see which value has which name.
//!
//! The statements that existed before this rule may stay, and may move to another file.

use std::{collections::BTreeMap, path::Path};

use anyhow::{Context as _, Result, anyhow};
use proc_macro2::{Delimiter, TokenStream, TokenTree};

use super::{
    git,
    tokens::{Sources, children, is_ident, is_punct},
};

/// The last commit before this rule.
const BASELINE: &str = "c9313bdf7859bd25f775a64b57f312e148431c44";
/// Keeps a command line below the system's limit.
const FILES_PER_CALL: usize = 500;

pub(super) fn check(root: &Path, sources: &Sources) -> Result<Vec<String>> {
    let list_changed = |filter| {
        git(root, &["diff", "--name-only", "--no-renames", filter, BASELINE, "--", "*.rs"]).context(
            "compare with an earlier commit; in a shallow clone, run `git fetch --unshallow`",
        )
    };
    let existed = list_changed("--diff-filter=a")?;
    let blobs = Vec::from_iter(existed.lines().map(|file| format!("{BASELINE}:{file}")));
    let mut old = Vec::new();
    for batch in blobs.chunks(FILES_PER_CALL) {
        let arguments = std::iter::once("show").chain(batch.iter().map(String::as_str));
        old.push(git(root, &Vec::from_iter(arguments))?);
    }
    let changed = list_changed("--diff-filter=d")?;
    let untracked = git(root, &["ls-files", "--others", "--exclude-standard", "--", "*.rs"])?;
    let files = changed.lines().chain(untracked.lines());
    let current = files.filter_map(|file| Some((file, &**sources.get(Path::new(file))?)));
    find_new(&old, current)
}

/// Reports the statements in the `current` files beyond those that the `old` texts have.
fn find_new<'a>(
    old: &[String],
    current: impl Iterator<Item = (&'a str, &'a str)>,
) -> Result<Vec<String>> {
    let mut allowed: BTreeMap<String, usize> = BTreeMap::new();
    for text in old {
        for statement in paired_lets(text)? {
            *allowed.entry(statement).or_default() += 1;
        }
    }
    let mut findings = Vec::new();
    for (file, text) in current {
        for statement in paired_lets(text).with_context(|| format!("check {file}"))? {
            match allowed.get_mut(&statement) {
                Some(count @ 1..) => *count -= 1,
                _ => findings.push(format!("{file}: use one `let` for each value: {statement}")),
            }
        }
    }
    Ok(findings)
}

fn paired_lets(text: &str) -> Result<Vec<String>> {
    let stream: TokenStream = text.parse().map_err(|error| anyhow!("tokenize: {error}"))?;
    let mut found = Vec::new();
    collect(&Vec::from_iter(stream), &mut found);
    Ok(found)
}

fn collect(tokens: &[TokenTree], found: &mut Vec<String>) {
    for statement in tokens.split_inclusive(|token| is_punct(token, ';')) {
        let start = statement.iter().rposition(|token| is_ident(token, "let"));
        // A type may stand between the names and the `=`.
        if let Some([_, names, .., equals, values, end]) = start.map(|start| &statement[start..])
            && is_tuple(names)
            && is_punct(equals, '=')
            && is_tuple(values)
            && is_punct(end, ';')
        {
            found.push(format!("let {names} = {values};"));
        }
    }
    for token in tokens {
        if let TokenTree::Group(group) = token {
            collect(&children(group), found);
        }
    }
}

fn is_tuple(token: &TokenTree) -> bool {
    matches!(token, TokenTree::Group(group) if group.delimiter() == Delimiter::Parenthesis
        && children(group).iter().any(|token| is_punct(token, ',')))
}

#[cfg(test)]
mod tests {
    use super::{find_new, paired_lets};

    #[test]
    fn only_tuples_that_are_built_to_be_taken_apart_are_found() {
        for (code, count) in [
            ("let (a, b) = (x, y);", 1),
            ("if c {} let (mut a, b, c) =\n (f(x, y), y, z,);", 1),
            ("let (a, b): (u8, u8) = (1, 2);", 1),
            ("let f = || { let (a, b) = (x, y); };", 1),
            ("let (a, b) = f(x, y);", 0),
            ("let (a, b) = (x, y).into();", 0),
            ("let (a, b) = if c { (x, y) } else { (y, x) };", 0),
            ("let (Some(a), Some(b)) = (x, y) else { return };", 0),
            ("let pair = (x, y);", 0),
            ("// let (a, b) = (x, y);\n \"let (a, b) = (x, y);\";", 0),
        ] {
            let found = paired_lets(&format!("fn f() {{ {code} }}")).unwrap();
            assert_eq!(found.len(), count, "{code}");
        }
    }

    #[test]
    fn old_statement_may_move_but_not_multiply() {
        let old = ["let (a, b) = (x, y);".to_owned()];
        let moved = "let (a, b) =\n    (x, y);";
        let new_in = |files: &[_]| find_new(&old, files.iter().copied()).unwrap().len();
        assert_eq!(new_in(&[("moved.rs", moved)]), 0);
        assert_eq!(new_in(&[("moved.rs", moved), ("copy.rs", moved)]), 1);
        assert_eq!(new_in(&[("other.rs", "let (a, c) = (x, y);")]), 1);
    }
}
