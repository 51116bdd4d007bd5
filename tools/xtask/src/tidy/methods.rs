//! Limits the inherent methods of a type that are not `pub`. A type with more does the work of
//! several owners, however its `impl` blocks are spread over files.
//!
//! Associated functions count, and test code does not. If a crate defines a name several times, an
//! `impl` block belongs to the definition that is nearest in the module tree.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use anyhow::Result;
use proc_macro2::{Delimiter, TokenTree};

use super::tokens::{self, Sources, is_ident, is_punct};

const MAX_METHODS: usize = 79;

/// The types that have a higher limit, each after the file that defines it.
const LARGER_TYPES: &[(&str, &str, usize)] = &[
    // Each owner adds its synchronous steps to the one transaction.
    ("fs/src/txn.rs", "Tx", 150),
    // One state machine, split by role.
    ("raft/src/node.rs", "Node", 90),
    // Drives all roles and faults of a simulated cluster.
    ("tools/sim/src/targets/cluster/schedule.rs", "Schedule", 100),
];

/// The types and `impl` blocks of a crate.
#[derive(Default)]
struct Items<'a> {
    /// The files that define each type name.
    definitions: BTreeMap<String, Vec<&'a Path>>,
    /// The file, the type name and the number of counted methods of each block.
    blocks: Vec<(&'a Path, String, usize)>,
}

/// Reports the types with too many methods in the crate in folder `member`.
pub(super) fn check(member: &str, sources: &Sources) -> Result<Vec<String>> {
    let folder = Path::new(member).join("src");
    let mut items = Items::default();
    for file in sources.keys().filter(|file| file.starts_with(&folder) && !is_test(file)) {
        items.collect(file, &tokens::parse(file, sources)?.unwrap_or_default());
    }
    let mut counts = BTreeMap::<(&Path, &str), usize>::new();
    for (file, name, count) in &items.blocks {
        *counts.entry((items.definition(file, name), name.as_str())).or_default() += count;
    }
    let mut findings = Vec::new();
    for ((file, name), count) in counts {
        let larger = LARGER_TYPES.iter().find(|it| Path::new(it.0) == file && it.1 == name);
        let limit = larger.map_or(MAX_METHODS, |it| it.2);
        if count > limit {
            findings.push(format!(
                "{}: `{name}` has {count} methods that are not public, more than {limit}; split it \
                 by owner",
                file.display()
            ));
        }
    }
    Ok(findings)
}

fn is_test(file: &Path) -> bool {
    module_path(file).iter().any(|part| part.to_string_lossy().ends_with("tests"))
}

fn module_path(file: &Path) -> PathBuf {
    file.with_extension("")
}

impl<'a> Items<'a> {
    /// Adds the items in `tokens`, and those in their inline modules.
    fn collect(&mut self, file: &'a Path, tokens: &[TokenTree]) {
        let tokens = tokens::without_test_items(tokens);
        for item in tokens.split_inclusive(ends_item) {
            let keywords = ["struct", "enum", "mod", "impl", "fn", "type"];
            let is_keyword = |token: &TokenTree| keywords.iter().any(|it| is_ident(token, it));
            let Some(start) = item.iter().position(is_keyword) else { continue };
            match (item[start].to_string().as_str(), &item[start + 1..]) {
                ("struct" | "enum", [name, ..]) => {
                    self.definitions.entry(name.to_string()).or_default().push(file);
                }
                ("mod", [_, TokenTree::Group(body)]) => self.collect(file, &tokens::children(body)),
                ("impl", [header @ .., TokenTree::Group(body)]) => {
                    let count = count_methods(&tokens::children(body));
                    self.blocks.extend(inherent_type(header).map(|name| (file, name, count)));
                }
                _ => {}
            }
        }
    }

    /// The file that defines the type which `file` calls `name`.
    fn definition(&self, file: &'a Path, name: &str) -> &'a Path {
        let module = module_path(file);
        let shared_depth = |other: &&Path| {
            module.iter().zip(module_path(other).iter()).take_while(|(a, b)| a == b).count()
        };
        let candidates = self.definitions.get(name).into_iter().flatten().copied();
        candidates.max_by_key(shared_depth).unwrap_or(file)
    }
}

fn ends_item(token: &TokenTree) -> bool {
    is_punct(token, ';')
        || matches!(token, TokenTree::Group(group) if group.delimiter() == Delimiter::Brace)
}

/// The type's name in the tokens between `impl` and the body. `None` for the `impl` of a trait.
fn inherent_type(header: &[TokenTree]) -> Option<String> {
    let mut name = None;
    let mut depth = 0;
    for (index, token) in header.iter().enumerate() {
        let is_arrow = index > 0 && is_punct(&header[index - 1], '-');
        match token {
            _ if is_punct(token, '<') => depth += 1,
            _ if is_punct(token, '>') && !is_arrow => depth -= 1,
            _ if depth > 0 => {}
            _ if is_ident(token, "for") => return None,
            _ if is_ident(token, "where") => break,
            TokenTree::Ident(ident) => name = Some(ident.to_string()),
            _ => {}
        }
    }
    name
}

/// Counts the functions in the body of an `impl` block, except those that are plain `pub`.
fn count_methods(body: &[TokenTree]) -> usize {
    let is_public =
        |pair: &[TokenTree]| is_ident(&pair[0], "pub") && !matches!(pair[1], TokenTree::Group(_));
    let is_function =
        |pair: &[TokenTree]| is_ident(&pair[0], "fn") && matches!(pair[1], TokenTree::Ident(_));
    let body = tokens::without_test_items(body);
    let items = body.split_inclusive(ends_item);
    items.filter(|item| item.windows(2).any(is_function) && !item.windows(2).any(is_public)).count()
}

#[cfg(test)]
mod tests {
    use super::{MAX_METHODS, check};

    /// Checks a crate whose type `a::T` is at the limit, with the further `files`.
    fn findings(files: &[(&str, &str)]) -> Vec<String> {
        let full = format!("struct T<X>(X); impl T<u8> {{ {} }}", "fn f() {}".repeat(MAX_METHODS));
        let source =
            |(file, text): &(&str, &str)| (format!("demo/src/{file}").into(), (*text).to_owned());
        check("demo", &[("a.rs", full.as_str())].iter().chain(files).map(source).collect()).unwrap()
    }

    #[test]
    fn methods_are_counted_across_files() {
        for text in [
            "impl T<u8> { fn g(&self) {} }",
            "use crate::{a::T}; impl T<u8> { pub(crate) async fn g(&self) {} }",
            "impl<X: Fn() -> Y> crate::a::T<X> where X: for<'a> Z<'a> { const fn g() {} }",
            "mod inner { impl T<u8> { pub fn g() {} fn h() {} } }",
        ] {
            let expected = "demo/src/a.rs: `T` has 80 methods that are not public, more than 79; \
                            split it by owner";
            assert_eq!(findings(&[("b.rs", text)]), [expected], "{text}");
        }
    }

    #[test]
    fn public_methods_traits_tests_and_other_types_do_not_count() {
        for file in [
            ("b.rs", "impl T<u8> { pub const fn g() {} const F: fn() = h; }"),
            ("b.rs", "impl Drop for T<u8> { fn drop(&mut self) {} }"),
            ("b.rs", "impl T<u8> { #[cfg(test)] fn g() {} }"),
            ("b.rs", "#[cfg(test)] mod tests { impl T<u8> { fn g() {} } }"),
            ("a/tests.rs", "impl T<u8> { fn g() {} }"),
            ("b.rs", "fn f() -> impl T { fn g() {} }"),
            ("b.rs", "struct T; impl T { fn g() {} }"),
        ] {
            assert_eq!(findings(&[file]), [""; 0], "{file:?}");
        }
    }
}
