//! Finds import cycles between the top-level modules of a crate.
//!
//! A module depends on another if it has a `crate::` or `super::` path into it, directly or through
//! a re-export in the crate root. Test code and `compat` modules are ignored.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use anyhow::Result;
use proc_macro2::{Delimiter, TokenTree};

use super::tokens::{self, Sources, is_ident, is_punct};

/// Groups of modules that may import each other, because they hold one type's `impl` split by role.
const ALLOWED_CYCLES: &[(&str, &[&str])] = &[
    // `Node`
    (
        "raft",
        &[
            "candidate",
            "follower",
            "follower_read",
            "leader",
            "membership",
            "node",
            "read",
            "transfer",
        ],
    ),
    // `Fs`
    ("fs", &["cache", "disk", "features", "fs", "journal", "space", "sync", "txn", "writeback"]),
];

/// For each top-level module, the top-level modules that it imports.
type Graph = BTreeMap<String, BTreeSet<String>>;

/// Reports the import cycles of the crate in folder `member`.
pub(super) fn check(member: &str, sources: &Sources) -> Result<Vec<String>> {
    let mut findings = Vec::new();
    for root in ["src/lib.rs", "src/main.rs"] {
        let graph = import_graph(&Path::new(member).join(root), sources)?;
        for cycle in cycles(&graph) {
            if !is_allowed(ALLOWED_CYCLES, member, &cycle) {
                let imports = describe(&graph, &cycle);
                findings.push(format!("{member}: modules import each other: {imports}"));
            }
        }
    }
    Ok(findings)
}

fn is_allowed(allowed: &[(&str, &[&str])], member: &str, cycle: &BTreeSet<&str>) -> bool {
    allowed.iter().any(|(name, modules)| {
        *name == member && cycle.iter().all(|module| modules.contains(module))
    })
}

/// Formats the imports within `cycle`, such as `a -> b, c; b -> a; c -> a`.
fn describe(graph: &Graph, cycle: &BTreeSet<&str>) -> String {
    let describe_module = |module: &&str| {
        let imports = cycle.iter().filter(|other| graph[*module].contains(**other));
        format!("{module} -> {}", imports.copied().collect::<Vec<_>>().join(", "))
    };
    cycle.iter().map(describe_module).collect::<Vec<_>>().join("; ")
}

/// Returns the strongly connected components that contain a cycle.
fn cycles(graph: &Graph) -> BTreeSet<BTreeSet<&str>> {
    let reach: BTreeMap<&str, BTreeSet<&str>> =
        graph.keys().map(|module| (module.as_str(), reachable(graph, module))).collect();
    let component = |module: &&str| -> BTreeSet<&str> {
        reach[*module].iter().copied().filter(|other| reach[*other].contains(*module)).collect()
    };
    reach.keys().map(component).filter(|component| !component.is_empty()).collect()
}

/// The modules that `start` imports, directly or indirectly.
fn reachable<'a>(graph: &'a Graph, start: &'a str) -> BTreeSet<&'a str> {
    let mut found = BTreeSet::new();
    let mut pending = vec![start];
    while let Some(module) = pending.pop() {
        pending.extend(graph[module].iter().map(String::as_str).filter(|next| found.insert(*next)));
    }
    found
}

fn import_graph(root: &Path, sources: &Sources) -> Result<Graph> {
    let (Some(tokens), Some(folder)) = (tokens::parse(root, sources)?, root.parent()) else {
        return Ok(Graph::new());
    };
    let mut walker = Walker { sources, used_names: Graph::new() };
    walker.walk(&tokens, &[], folder)?;
    let used_names = walker.used_names;
    let origins = root_imports(&tokens::without_test_items(&tokens));
    let resolve = |name: &String| {
        let is_module = |name: &&String| used_names.contains_key(*name);
        Some(name).filter(is_module).or(origins.get(name).filter(is_module)).cloned()
    };
    let imports = |(module, names): (&String, &BTreeSet<String>)| {
        let others = names.iter().filter_map(resolve).filter(|other| other != module);
        (module.clone(), others.collect())
    };
    Ok(used_names.iter().map(imports).collect())
}

/// Maps each name in the crate root's `use` items to the first segment of its path.
fn root_imports(tokens: &[TokenTree]) -> BTreeMap<String, String> {
    let mut origins = BTreeMap::new();
    for item in tokens.split(|token| is_punct(token, ';')) {
        let Some(start) = item.iter().position(|token| is_ident(token, "use")) else { continue };
        let path = match &item[start + 1..] {
            [first, _, _, rest @ ..] if is_ident(first, "crate") || is_ident(first, "self") => rest,
            path => path,
        };
        for branch in branches(path) {
            let names = tokens::identifiers(&branch);
            origins.extend(names.iter().skip(1).map(|name| (name.clone(), names[0].clone())));
        }
    }
    origins
}

/// Splits a path that starts with `{a::b, c}` into its branches. Any other path is one branch.
fn branches(path: &[TokenTree]) -> Vec<Vec<TokenTree>> {
    match path.first() {
        Some(TokenTree::Group(group)) => {
            let inner = tokens::children(group);
            inner.split(|token| is_punct(token, ',')).map(<[TokenTree]>::to_vec).collect()
        }
        _ => vec![path.to_vec()],
    }
}

/// Visits the module tree of a crate.
struct Walker<'a> {
    sources: &'a Sources,
    /// For each top-level module, the names in the crate root that it refers to.
    used_names: Graph,
}

impl Walker<'_> {
    /// Visits `tokens`, which are in the module at `module`. Its submodules are in `folder`.
    fn walk(&mut self, tokens: &[TokenTree], module: &[String], folder: &Path) -> Result<()> {
        let tokens = tokens::without_test_items(tokens);
        let mut rest = tokens.as_slice();
        while let [first, tail @ ..] = rest {
            rest = match (first, tail) {
                (_, [TokenTree::Ident(name), body, after @ ..]) if is_ident(first, "mod") => {
                    self.walk_submodule(&name.to_string(), body, module, folder)?;
                    after
                }
                (TokenTree::Group(group), _) => {
                    self.walk(&tokens::children(group), module, folder)?;
                    tail
                }
                _ => {
                    if let Some(path) = path_from_root(rest, module.len()) {
                        self.record(module, path);
                    }
                    tail
                }
            };
        }
        Ok(())
    }

    /// Visits `mod name`. `body` is either the inline module or the final semicolon.
    fn walk_submodule(
        &mut self,
        name: &str,
        body: &TokenTree,
        parent: &[String],
        folder: &Path,
    ) -> Result<()> {
        if name == "compat" {
            return Ok(());
        }
        let module = [parent, &[name.to_owned()]].concat();
        self.used_names.entry(module[0].clone()).or_default();
        let folder = folder.join(name);
        if let TokenTree::Group(group) = body {
            return self.walk(&tokens::children(group), &module, &folder);
        }
        for file in [folder.with_extension("rs"), folder.join("mod.rs")] {
            if let Some(tokens) = tokens::parse(&file, self.sources)? {
                self.walk(&tokens, &module, &folder)?;
            }
        }
        Ok(())
    }

    fn record(&mut self, module: &[String], path: &[TokenTree]) {
        let Some(top_level) = module.first() else { return };
        let start = match path.first() {
            Some(TokenTree::Group(group)) if group.delimiter() != Delimiter::Brace => return,
            Some(_) => &path[..1],
            None => return,
        };
        let names = branches(start).into_iter().filter_map(|b| b.first().map(ToString::to_string));
        self.used_names.entry(top_level.clone()).or_default().extend(names);
    }
}

/// If `tokens` start with `crate::`, or with `super::` repeated `depth` times, returns the rest.
fn path_from_root(tokens: &[TokenTree], depth: usize) -> Option<&[TokenTree]> {
    strip_segment(tokens, "crate")
        .or_else(|| (0..depth).try_fold(tokens, |rest, _| strip_segment(rest, "super")))
}

fn strip_segment<'a>(tokens: &'a [TokenTree], segment: &str) -> Option<&'a [TokenTree]> {
    let [first, colon, second_colon, rest @ ..] = tokens else { return None };
    (is_ident(first, segment) && is_punct(colon, ':') && is_punct(second_colon, ':'))
        .then_some(rest)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::{check, is_allowed};

    /// Checks a crate with the modules `a`, which imports `b`, and `b`, given by `files`.
    fn findings(files: &[(&str, &str)]) -> Vec<String> {
        let common = [
            ("lib.rs", "mod a; mod b; mod c; mod compat; pub use a::{inner::Old as Exported};"),
            ("a.rs", "use crate::b::B;"),
        ];
        let source =
            |(file, text): &(&str, &str)| (format!("demo/src/{file}").into(), (*text).to_owned());
        check("demo", &common.iter().chain(files).map(source).collect()).unwrap()
    }

    #[test]
    fn every_form_of_import_closes_a_cycle() {
        for text in [
            "use crate::a::A;",
            "use crate::{c, a::{A, B}};",
            "use super::a;",
            "use crate::Exported;",
            "fn f() { assert!(crate::a::g()); }",
            "mod inner { use super::super::a::A; }",
            "#[cfg(test)] mod tests; use crate::a::A;",
            "struct S { #[cfg(test)] x: u8, y: crate::a::A }",
        ] {
            let expected = "demo: modules import each other: a -> b; b -> a";
            assert_eq!(findings(&[("b.rs", text)]), [expected], "{text}");
        }
    }

    #[test]
    fn long_cycle_through_submodules_is_found() {
        let files =
            [("b/mod.rs", "mod x;"), ("b/x.rs", "use crate::c::C;"), ("c.rs", "use crate::a;")];
        assert_eq!(findings(&files), ["demo: modules import each other: a -> b; b -> c; c -> a"]);
    }

    #[test]
    fn tests_comments_and_compat_are_ignored() {
        for text in [
            "use crate::b::Own;",
            "mod a; mod inner { use super::a::A; }",
            "/// See [`crate::a`].\nconst PATH: &str = \"crate::a\"; // crate::a",
            "#[cfg(test)] mod tests { use crate::a::A; }",
            "#[cfg(test)] mod tests;",
            "#[cfg(test)] fn f<X, Y>(x: X) { crate::a::g() }",
            "pub use crate::compat::b::*;",
        ] {
            let import = "use crate::a::A;";
            let files = [("b.rs", text), ("b/tests.rs", import), ("compat.rs", import)];
            assert_eq!(findings(&files), [""; 0], "{text}");
        }
    }

    #[test]
    fn allow_list_covers_only_its_modules() {
        let allowed: &[(&str, &[&str])] = &[("demo", &["a", "b", "c"])];
        assert!(is_allowed(allowed, "demo", &BTreeSet::from(["a", "b"])));
        assert!(!is_allowed(allowed, "demo", &BTreeSet::from(["a", "d"])));
        assert!(!is_allowed(allowed, "other", &BTreeSet::from(["a", "b"])));
    }
}
