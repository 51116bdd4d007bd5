//! The resident memory of a process tree, from `/proc`.

use std::{collections::BTreeMap, io};

/// The fields of `/proc/PID/stat` that the sum needs.
#[derive(Debug, PartialEq, Eq)]
struct ProcessStat {
    parent: u32,
    group: u32,
    resident_pages: u64,
}

fn parse(stat: &[u8]) -> Option<ProcessStat> {
    // The command name, in parentheses, may contain any byte. The state, field 3, follows it.
    let name_end = stat.iter().rposition(|byte| *byte == b')')?;
    let fields: Vec<_> =
        std::str::from_utf8(&stat[name_end + 1..]).ok()?.split_whitespace().collect();
    let field = |number: usize| fields.get(number - 3);
    Some(ProcessStat {
        parent: field(4)?.parse().ok()?,
        group: field(5)?.parse().ok()?,
        resident_pages: field(24)?.parse().ok()?,
    })
}

/// See [`crate::Tasks::resident_bytes`].
pub(super) fn tree_bytes(leader: u32) -> io::Result<u64> {
    let mut members = Vec::new();
    let mut others = BTreeMap::<u32, Vec<(u32, u64)>>::new();
    for entry in std::fs::read_dir("/proc")? {
        let entry = entry?;
        let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else {
            continue;
        };
        // Processes exit during the scan.
        let stat = std::fs::read(entry.path().join("stat")).unwrap_or_default();
        let Some(stat) = parse(&stat) else { continue };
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

#[cfg(test)]
mod tests {
    use super::{ProcessStat, parse};

    #[test]
    fn command_name_may_contain_anything() {
        let stat = b"7 (a) \xff) S 5 6 6 0 -1 0 0 0 0 0 0 0 0 0 20 0 1 0 99 4096000 321 0";
        assert_eq!(parse(stat), Some(ProcessStat { parent: 5, group: 6, resident_pages: 321 }));
        assert_eq!(parse(b""), None);
    }
}
