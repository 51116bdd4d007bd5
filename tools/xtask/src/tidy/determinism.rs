//! Finds the parts of tokio that use its own RNG, in the code that the simulator runs.
//!
//! The check is textual. A `tokio::sync::watch` that a released signature needs is named by its full
//! path, and simulated code must not wait on it.

use std::path::Path;

const SIMULATED: [&str; 8] = [
    "blockstore/src",
    "client/src",
    "cluster/server/src/drain.rs",
    "cluster/server/src/recover",
    "frontends/backup/src",
    "fs/src",
    "lockservice/src",
    "tools/sim/src",
];
/// The simulator has its own list of the coordinators.
const NOT_SIMULATED: &str = "client/src/coordinators";

pub(super) fn check(file: &Path, text: &str, findings: &mut Vec<String>) {
    let is_test = file.iter().any(|part| part == "tests" || part == "tests.rs");
    let is_simulated = SIMULATED.iter().any(|path| file.starts_with(path));
    if is_simulated && !is_test && !file.starts_with(NOT_SIMULATED) {
        let code = text.split("\n#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        findings.extend(find(code).map(|problem| format!("{}: {problem}", file.display())));
    }
}

fn find(code: &str) -> impl Iterator<Item = &'static str> {
    let mut imports = code.split("use tokio::").skip(1).filter_map(|rest| rest.split(';').next());
    let imports_watch = imports.any(|import| import.contains("watch"));
    let mut selects = code.split("select! {").skip(1);
    let is_unbiased = selects.any(|rest| !rest.trim_start().starts_with("biased;"));
    [
        (imports_watch, "tokio's `watch` wakes in a random order; use `world::watch`"),
        (is_unbiased, "`select!` polls in a random order; start it with `biased;`"),
    ]
    .into_iter()
    .filter_map(|(is_found, problem)| is_found.then_some(problem))
}

#[cfg(test)]
mod tests {
    use super::find;

    #[test]
    fn random_orders_are_found() {
        assert_eq!(find("use tokio::sync::{Notify, watch}; select! { _ = a => {} }").count(), 2);
        let ordered = "use tokio::sync::Notify; use world::watch; select! { biased; _ = a => {} }";
        assert_eq!(find(ordered).count(), 0);
    }
}
