//! Enables seeded bugs, and measures how many schedules it takes to detect each.
//!
//! The schedules and checks are the ordinary ones; no check refers to a bug.

use std::{io::Write, process::ExitCode};

use sim::Simulation;

use crate::{BugSearch, seeds::run_in_parallel};

/// A simulation target whose code under test has seeded bugs.
pub(crate) trait Bugs: Simulation {
    /// Returns each bug's name and description. Empty without the feature `seeded-bugs`.
    fn bugs() -> Vec<(&'static str, &'static str)>;

    /// Enables the bug with this index, or none, on the calling thread.
    fn enable(bug: Option<usize>);
}

/// Implements [`Bugs`] for a target, given its bug list and the function that enables a bug.
macro_rules! seeded {
    ($target:ty, $bugs:expr, $enable:expr) => {
        impl Bugs for $target {
            fn bugs() -> Vec<(&'static str, &'static str)> {
                #[cfg(feature = "seeded-bugs")]
                return $bugs.iter().map(|bug| (bug.name(), bug.description())).collect();
                #[cfg(not(feature = "seeded-bugs"))]
                Vec::new()
            }

            fn enable(bug: Option<usize>) {
                #[cfg(feature = "seeded-bugs")]
                $enable(bug.map(|index| $bugs[index]));
                #[cfg(not(feature = "seeded-bugs"))]
                let _ = bug;
            }
        }
    };
}

seeded!(sim::targets::raft::Raft, raft::Bug::ALL, raft::Bug::choose);
seeded!(
    sim::targets::locks::Lockservice,
    lockservice::bug::Bug::ALL,
    lockservice::bug::Bug::choose
);
seeded!(sim::targets::shell::Shell, lockservice::bug::Bug::ALL, lockservice::bug::Bug::choose);
seeded!(sim::targets::blocks::Blockstore, blockstore::bug::Bug::ALL, blockstore::bug::Bug::choose);
seeded!(sim::targets::cluster::Cluster, FileBug::all(), FileBug::choose);
seeded!(sim::targets::cluster::Files, FileBug::all(), FileBug::choose);

/// A bug that the simulations of file system clients can catch.
#[cfg(feature = "seeded-bugs")]
#[derive(Clone, Copy)]
enum FileBug {
    Fs(fs::bug::Bug),
    Locks(lockservice::bug::Bug),
    Blocks(blockstore::bug::Bug),
}

#[cfg(feature = "seeded-bugs")]
impl FileBug {
    fn all() -> Vec<Self> {
        let locks = Self::Locks(lockservice::bug::Bug::RecoveredUnderLoan);
        let quorum =
            [blockstore::bug::Bug::CommitOnOneReplica, blockstore::bug::Bug::RecoverFromOneReplica];
        let others = quorum.map(Self::Blocks).into_iter().chain([locks]);
        fs::bug::Bug::ALL.into_iter().map(Self::Fs).chain(others).collect()
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Fs(bug) => bug.name(),
            Self::Locks(bug) => bug.name(),
            Self::Blocks(bug) => bug.name(),
        }
    }

    const fn description(self) -> &'static str {
        match self {
            Self::Fs(bug) => bug.description(),
            Self::Locks(bug) => bug.description(),
            Self::Blocks(bug) => bug.description(),
        }
    }

    fn choose(bug: Option<Self>) {
        let (fs, locks, blocks) = match bug {
            Some(Self::Fs(bug)) => (Some(bug), None, None),
            Some(Self::Locks(bug)) => (None, Some(bug), None),
            Some(Self::Blocks(bug)) => (None, None, Some(bug)),
            None => (None, None, None),
        };
        blockstore::bug::Bug::choose(blocks);
        fs::bug::Bug::choose(fs);
        lockservice::bug::Bug::choose(locks);
    }
}

/// Enables the named bug on the calling thread, or none.
///
/// # Errors
/// If the bug does not exist or this build has no seeded bugs.
pub(crate) fn choose<S: Bugs>(name: Option<&str>) -> anyhow::Result<()> {
    let Some(name) = name else {
        S::enable(None);
        return Ok(());
    };
    let bugs = S::bugs();
    if bugs.is_empty() {
        anyhow::bail!("this build has no seeded bugs; enable the feature `seeded-bugs`");
    }
    let index = bugs.iter().position(|(known, _)| *known == name).ok_or_else(|| {
        let names: Vec<&str> = bugs.iter().map(|(name, _)| *name).collect();
        anyhow::anyhow!("unknown bug; the seeded bugs are: {}", names.join(", "))
    })?;
    S::enable(Some(index));
    Ok(())
}

/// Runs schedules with each bug until one fails, and prints a Markdown table with one row per bug.
///
/// # Errors
/// If the bug does not exist or this build has no seeded bugs.
pub(crate) fn run<S: Bugs>(out: &mut impl Write, search: &BugSearch) -> anyhow::Result<ExitCode> {
    choose::<S>(search.only.as_deref())?;
    let bugs = S::bugs();
    if bugs.is_empty() {
        anyhow::bail!("this build has no seeded bugs; enable the feature `seeded-bugs`");
    }
    let mut missed = 0;
    // A panic also counts as a detection. Suppress its message.
    std::panic::set_hook(Box::new(|_| {}));
    writeln!(out, "| seeded bug | description | detected by | schedules |\n|---|---|---|---|")?;
    for (index, (name, description)) in bugs.into_iter().enumerate() {
        if search.only.as_deref().is_some_and(|only| only != name) {
            continue;
        }
        let prepare = || S::enable(Some(index));
        let options = sim::Options::default();
        let (_, found) =
            run_in_parallel::<S>(0..search.within, &options, search.threads.max(1), &prepare);
        match found {
            Some((seed, error)) => {
                writeln!(out, "| {name} | {description} | {} | {} |", error.invariant(), seed + 1)?;
            }
            None => {
                missed += 1;
                writeln!(out, "| {name} | {description} | **nothing** | {} |", search.within)?;
            }
        }
    }
    Ok(if search.strict && missed > 0 { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}
