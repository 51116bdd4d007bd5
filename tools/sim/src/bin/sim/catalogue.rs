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
        ("mount", mount::bug::CATALOGUE),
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
    let entry = |bug: raft::Bug| Entry {
        name: bug.name(),
        description: bug.description(),
        caught_by: CaughtBy::Simulation,
    };
    raft::Bug::ALL.map(entry).into()
}
