//! Finds import cycles between sibling modules, at every level of a crate.
//!
//! A module depends on a sibling if it or one of its submodules has a `crate::` or `super::` path
//! into the sibling, directly or through a re-export in their parent. Test code is ignored.
//!
//! In a crate with a top-level `state` module, each `x::state` counts as `state::x`. A folder can
//! then hold both its part of the state and the logic that locks the whole state, and a part that
//! imports such logic is still a cycle.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use anyhow::Result;
use proc_macro2::{Delimiter, TokenTree};

use super::dependencies::crate_name;
use super::tokens::{self, Sources, is_ident, is_punct};

/// Groups of modules that may import each other, because they hold one type's `impl` split by role.
/// Each entry starts with the path of their parent.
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
    // `JobDriver`
    ("mapreduce::coordinator::job", &["attempt", "driver", "feed", "standbys"]),
];

/// The name of the modules that form one layer, in whichever folder they are.
const STATE: &str = "state";

/// For each child of one module, the siblings that it imports.
type Graph = BTreeMap<String, BTreeSet<String>>;

/// A path from the crate root.
type ModulePath = Vec<String>;

/// Reports the import cycles of the crate in folder `member`.
pub(super) fn check(member: &str, sources: &Sources) -> Result<Vec<String>> {
    let mut findings = Vec::new();
    for root in ["src/lib.rs", "src/main.rs"] {
        for (parent, graph) in import_graphs(&Path::new(member).join(root), sources)? {
            let parent = [&[crate_name(member).to_owned()], &parent[..]].concat().join("::");
            for cycle in cycles(&graph) {
                if !is_allowed(ALLOWED_CYCLES, &parent, &cycle) {
                    let imports = describe(&graph, &cycle);
                    findings.push(format!("{parent}: modules import each other: {imports}"));
                }
            }
        }
    }
    Ok(findings)
}

fn is_allowed(allowed: &[(&str, &[&str])], parent: &str, cycle: &BTreeSet<&str>) -> bool {
    allowed.iter().any(|(name, modules)| {
        *name == parent && cycle.iter().all(|module| modules.contains(module))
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

/// Returns the graph of each module's children.
fn import_graphs(root: &Path, sources: &Sources) -> Result<BTreeMap<ModulePath, Graph>> {
    let mut graphs = BTreeMap::<ModulePath, Graph>::new();
    let (Some(tokens), Some(folder)) = (tokens::parse(root, sources)?, root.parent()) else {
        return Ok(graphs);
    };
    let mut walker = Walker { sources, modules: BTreeMap::new(), references: Vec::new() };
    walker.walk_module(&tokens, &[], folder)?;
    if walker.modules.contains_key(&vec![STATE.to_owned()]) {
        walker.gather_state();
    }
    for (name, parent) in walker.modules.keys().filter_map(|module| module.split_last()) {
        graphs.entry(parent.to_vec()).or_default().entry(name.clone()).or_default();
    }
    for (module, path) in &walker.references {
        let depth = module.iter().zip(path).take_while(|(ours, theirs)| ours == theirs).count();
        let (Some(source), Some(name)) = (module.get(depth), path.get(depth)) else { continue };
        let parent = &module[..depth];
        let graph = graphs.entry(parent.to_vec()).or_default();
        let candidates = [Some(name), walker.modules[parent].get(name)];
        let target = candidates.into_iter().flatten().find(|name| graph.contains_key(*name));
        if let Some(target) = target.filter(|target| *target != source) {
            graph.entry(source.clone()).or_default().insert(target.clone());
        }
    }
    Ok(graphs)
}

/// Maps each name in a module's `use` items to the first segment of its path.
fn import_origins(tokens: &[TokenTree]) -> BTreeMap<String, String> {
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
    /// Each module with its [`import_origins`].
    modules: BTreeMap<ModulePath, BTreeMap<String, String>>,
    /// Each path that a module refers to, after that module.
    references: Vec<(ModulePath, ModulePath)>,
}

impl Walker<'_> {
    /// Renames each `x::state` to `state::x`.
    fn gather_state(&mut self) {
        let rename = |mut path: ModulePath| {
            if path.get(1).is_some_and(|name| name == STATE) {
                path.swap(0, 1);
            }
            path
        };
        let modules = std::mem::take(&mut self.modules).into_iter();
        self.modules = modules.map(|(module, origins)| (rename(module), origins)).collect();
        let references = std::mem::take(&mut self.references).into_iter();
        self.references = references.map(|(module, path)| (rename(module), rename(path))).collect();
    }

    /// Visits the whole body of `module`.
    fn walk_module(&mut self, body: &[TokenTree], module: &[String], folder: &Path) -> Result<()> {
        self.modules.insert(module.to_vec(), import_origins(&tokens::without_test_items(body)));
        self.walk(body, module, folder)
    }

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
                    self.record(module, rest);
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
        let module = [parent, &[name.to_owned()]].concat();
        let folder = folder.join(name);
        if let TokenTree::Group(group) = body {
            return self.walk_module(&tokens::children(group), &module, &folder);
        }
        for file in [folder.with_extension("rs"), folder.join("mod.rs")] {
            if let Some(tokens) = tokens::parse(&file, self.sources)? {
                self.walk_module(&tokens, &module, &folder)?;
            }
        }
        Ok(())
    }

    /// Records the paths at the start of `tokens`, if they begin with `crate::` or `super::`.
    fn record(&mut self, module: &[String], tokens: &[TokenTree]) {
        let (mut depth, mut rest) = (module.len(), tokens);
        if let Some(path) = strip_segment(tokens, "crate") {
            (depth, rest) = (0, path);
        }
        while let Some(path) = strip_segment(rest, "super") {
            (depth, rest) = (depth.saturating_sub(1), path);
        }
        if rest.len() < tokens.len() {
            let paths = expand(&module[..depth], rest);
            self.references.extend(paths.into_iter().map(|path| (module.to_vec(), path)));
        }
    }
}

/// Expands the path or `use` tree at the start of `tokens` into full paths below `base`.
fn expand(base: &[String], tokens: &[TokenTree]) -> Vec<ModulePath> {
    match tokens.first() {
        Some(TokenTree::Group(group)) if group.delimiter() == Delimiter::Brace => {
            branches(tokens).iter().flat_map(|branch| expand(base, branch)).collect()
        }
        Some(TokenTree::Ident(name)) => {
            let name = name.to_string();
            let rest = strip_segment(tokens, &name).unwrap_or_default();
            expand(&[base, &[name]].concat(), rest)
        }
        _ => vec![base.to_vec()],
    }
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
            ("lib.rs", "mod a; mod b; mod c; pub use a::{inner::Old as Exported};"),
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
    fn cycle_within_a_folder_is_found() {
        for text in ["use super::x::X;", "use crate::b::{x::X};", "use super::Exported;"] {
            let parent = ("b.rs", "mod x; mod y; use x::Exported;");
            let files = [parent, ("b/x.rs", "use super::y;"), ("b/y.rs", text)];
            let expected = "demo::b: modules import each other: x -> y; y -> x";
            assert_eq!(findings(&files), [expected], "{text}");
        }
    }

    #[test]
    fn state_modules_form_one_layer() {
        let with_part = |part| {
            findings(&[
                ("lib.rs", "mod a; mod state;"),
                ("state.rs", "use crate::a::state::Part;"),
                ("a.rs", "mod state; use crate::state::State;"),
                ("a/state.rs", part),
            ])
        };
        assert_eq!(with_part(""), [""; 0]);
        let expected = "demo: modules import each other: a -> state; state -> a";
        assert_eq!(with_part("use super::Owner;"), [expected]);
    }

    #[test]
    fn tests_and_comments_are_ignored() {
        for text in [
            "use crate::b::Own;",
            "mod a; mod inner { use super::a::A; }",
            "/// See [`crate::a`].\nconst PATH: &str = \"crate::a\"; // crate::a",
            "#[cfg(test)] mod tests { use crate::a::A; }",
            "#[cfg(test)] mod tests;",
            "#[cfg(test)] fn f<X, Y>(x: X) { crate::a::g() }",
        ] {
            let import = "use crate::a::A;";
            let files = [("b.rs", text), ("b/tests.rs", import)];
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
