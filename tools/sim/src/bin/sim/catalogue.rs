//! `plumeria-sim --list-bugs`: lists the seeded bugs of all crates.

use std::io::{self, Write};

use world::bug::{CaughtBy, Entry};

/// Prints one line per bug: crate, name, detecting test or `-`, and description.
pub(crate) fn print(out: &mut impl Write) -> io::Result<()> {
    let raft = raft_catalogue();
    for (crate_name, catalogue) in [
        ("raft", raft.as_slice()),
        ("replica", replica::bug::CATALOGUE),
        ("lockservice", lockservice::bug::CATALOGUE),
        ("blockstore", blockstore::bug::CATALOGUE),
        ("fs", fs::bug::CATALOGUE),
        ("mount", mount::internal::SEEDED_BUGS),
        ("backup", backup::bug::CATALOGUE),
        ("mapreduce", mapreduce::bug::CATALOGUE),
    ] {
        for Entry { name, description, caught_by } in catalogue {
            let test = match caught_by {
                CaughtBy::Simulation => "-",
                CaughtBy::Test(test) => test,
            };
            writeln!(out, "{crate_name}\t{name}\t{test}\t{description}")?;
        }
    }
    Ok(())
}

/// `raft` may not depend on `world`, so its list has a different form.
fn raft_catalogue() -> Vec<Entry> {
    let exported = raft::Bug::ALL.map(|bug| (bug.name(), bug.description()));
    let internal = raft::InternalBug::ALL.iter().map(|bug| (bug.name(), bug.description()));
    let entry = |(name, description)| Entry { name, description, caught_by: CaughtBy::Simulation };
    exported.into_iter().chain(internal).map(entry).collect()
}
