//! The resident memory of a process tree, from `/proc`.

use std::{collections::BTreeMap, io};

use crate::procfs;

/// See [`crate::Tasks::resident_bytes`].
pub(super) fn tree_bytes(leader: u32) -> io::Result<u64> {
    let mut members = Vec::new();
    let mut others = BTreeMap::<u32, Vec<(u32, u64)>>::new();
    for pid in procfs::process_ids()? {
        // Processes exit during the scan.
        let Ok(stat) = procfs::Task::of(pid).stat() else { continue };
        let list = if stat.group == leader {
            &mut members
        } else {
            others.entry(stat.parent).or_default()
        };
        list.push((pid, stat.resident_pages));
    }
    let mut pages = 0;
    while let Some((pid, resident_pages)) = members.pop() {
        pages += resident_pages;
        members.extend(others.remove(&pid).unwrap_or_default());
    }
    Ok(pages * rustix::param::page_size() as u64)
}
