//! Finds and kills the processes that this one has started, including those that have left its group.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
};

use rustix::process::{Signal, getpid, set_child_subreaper};
use world::procfs::{self, Task};

use super::launch;

/// Makes this process the parent of its orphaned descendants, so that [`list`] finds them.
pub fn adopt_orphans() -> io::Result<()> {
    if !procfs::has_own_ids() {
        return Err(io::Error::other("procfs is missing, or is that of another PID namespace"));
    }
    Ok(set_child_subreaper(Some(getpid()))?)
}

/// The descendants of this process outside the trees of `spared`, parents first.
pub fn list(spared: &[u32]) -> Vec<u32> {
    let mut children = BTreeMap::<u32, Vec<u32>>::new();
    for id in procfs::process_ids().unwrap_or_default() {
        if let Ok(stat) = Task::of(id).stat()
            && !spared.contains(&id)
        {
            children.entry(stat.parent).or_default().push(id);
        }
    }
    let mut found = children.remove(&std::process::id()).unwrap_or_default();
    let mut next = 0;
    while let Some(parent) = found.get(next).copied() {
        found.extend(children.remove(&parent).unwrap_or_default());
        next += 1;
    }
    found
}

/// Kills the processes of [`list`], also those that are started meanwhile. A scan may miss one whose
/// parent ends during the scan, so the last two scans must find nothing new.
pub fn kill_all(spared: &[u32]) {
    let mut killed = BTreeSet::new();
    let mut quiet_scans = 0;
    while quiet_scans < 2 {
        quiet_scans += 1;
        for id in list(spared).into_iter().filter(|id| killed.insert(*id)) {
            launch::signal(id, Signal::KILL);
            quiet_scans = 0;
        }
    }
}
