//! Finds faulty disks and network paths in the reports of running processes.

use std::collections::{BTreeMap, BTreeSet};

use blockstore::{ids::ServerId, protocol::identity::MapStatus};
use metrics::catalog;
use monitor::{DiskFault, Finding, Machine, PathFault, Report, Role, Server};

use super::reports::{Answer, client_name, inodes, reported, reporting};
use crate::{admin::rows::SessionRow, inodes::INODES_FOR_A_START};

/// A busy disk completes a small sync well within this time.
const MAX_STALL_SECONDS: f64 = 8.0;
/// A coordinator should have this share of its disk free, within these limits in bytes.
const MIN_FREE_SHARE: f64 = 0.03;
const MIN_FREE_LIMITS: (u64, u64) = (64 << 20, 1 << 30);
/// Each server should have the same share of its inodes free, within these limits.
const MIN_FREE_INODE_LIMITS: (u64, u64) = (INODES_FOR_A_START, 1024);
/// With less free space beyond its reserve, a fast half limits its server.
const FULL_FAST_HALF_BYTES: f64 = (16 << 20) as f64;

/// Whether `server` runs, although the map keeps it out of its chains.
pub(super) fn is_excluded(server: &Server, map: &MapStatus) -> bool {
    let id = ServerId(server.node);
    server.role == Role::Block && (map.slow.contains(&id) || map.filled.contains(&id))
}

pub(super) fn findings(
    answers: &[Answer<'_>],
    sessions: &[SessionRow],
    map: &MapStatus,
    machines: &[Machine],
) -> Vec<Finding> {
    let reports = || reported(answers);
    let mut findings: Vec<Finding> =
        reports().filter_map(|(server, report)| disk(server, report, map)).collect();

    let place = |server: &Server| {
        let machine = machines.iter().find(|machine| machine.has(server));
        machine.map_or_else(|| server.to_string(), |machine| machine.name.clone())
    };
    let mut paths = BTreeMap::<(String, PathFault), BTreeSet<String>>::new();
    let mounts = reporting(sessions).map(|(row, report)| (client_name(row), report));
    for (from, report) in reports().map(|(server, report)| (place(server), report)).chain(mounts) {
        for (metric, fault) in [
            (&catalog::PATH_RELAYED, PathFault::Relayed),
            (&catalog::PATH_SMALL_PACKETS, PathFault::LosesLargePackets),
        ] {
            for (to, _) in report.metrics.numbers(metric) {
                paths.entry((from.clone(), fault)).or_default().insert(to.to_owned());
            }
        }
    }
    let block_server = |id: ServerId| {
        let mut servers = answers.iter().map(|(server, _)| *server);
        servers.find(|server| (server.role, server.node) == (Role::Block, id.0))
    };
    for &(to, from) in &map.broken_paths {
        if let Some((to, from)) = block_server(to).zip(block_server(from)) {
            paths.entry((place(from), PathFault::Stalled)).or_default().insert(to.address.clone());
        }
    }
    findings.extend(paths.into_iter().map(|((from, fault), to)| Finding::Path {
        from,
        to: Vec::from_iter(to),
        fault,
    }));
    findings
}

fn disk(server: &Server, report: &Report, map: &MapStatus) -> Option<Finding> {
    let (directory, stall) = report.metrics.numbers(&catalog::DISK_STALL).next()?;
    let fault = if stall >= MAX_STALL_SECONDS {
        DiskFault::Stalled(stall as u64)
    } else if server.role == Role::Block && map.filled.contains(&ServerId(server.node)) {
        DiskFault::Filled
    } else if report.metrics.number(&catalog::SCRUB_REQUIRED, "") > Some(0.0) {
        DiskFault::Unverified
    } else if let Some((directory, _, free)) = inodes(report).find(|(_, total, free)| {
        let (least, most) = MIN_FREE_INODE_LIMITS;
        *free < ((*total as f64 * MIN_FREE_SHARE) as u64).clamp(least, most)
    }) {
        let Server { role, node, .. } = *server;
        let fault = DiskFault::FewInodes(free);
        return Some(Finding::Disk { role, node, directory: directory.to_owned(), fault });
    } else {
        let size = report.metrics.number(&catalog::COORDINATOR_DISK_SIZE, directory)?;
        let free = report.metrics.number(&catalog::COORDINATOR_DISK_FREE, directory)? as u64;
        let wanted = ((size * MIN_FREE_SHARE) as u64).clamp(MIN_FREE_LIMITS.0, MIN_FREE_LIMITS.1);
        // Some file systems report no size.
        (size > 0.0 && free < wanted).then_some(DiskFault::NearlyFull(free))?
    };
    let directory = faulty_half(report, directory, fault);
    Some(Finding::Disk { role: server.role, node: server.node, directory, fault })
}

/// Names the half of a disk that has `fault`, or both if that is not known.
fn faulty_half(report: &Report, directory: &str, fault: DiskFault) -> String {
    let Some((fast, free)) = report.metrics.numbers(&catalog::FAST_DISK_FREE).next() else {
        return directory.to_owned();
    };
    match (fault, report.metrics.numbers(&catalog::DISK_OUTDATED).next()) {
        (DiskFault::Filled, _) if free < FULL_FAST_HALF_BYTES => fast.to_owned(),
        (DiskFault::Filled, _) => directory.to_owned(),
        (DiskFault::Unverified, Some((older, _))) => format!("its older half {older}"),
        _ => format!("{directory} or {fast}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fault_names_the_half_that_has_it() {
        for (fault, fast_free, older, named) in [
            (DiskFault::Filled, None, None, "/disk"),
            (DiskFault::Filled, Some(1_u64 << 30), None, "/disk"),
            (DiskFault::Filled, Some(0), None, "/ssd"),
            (DiskFault::Stalled(9), Some(0), None, "/disk or /ssd"),
            (DiskFault::Unverified, Some(0), None, "/disk or /ssd"),
            (DiskFault::Unverified, Some(0), Some("/disk"), "its older half /disk"),
        ] {
            let mut report = Report::default();
            if let Some(free) = fast_free {
                report.metrics.set_labeled(&catalog::FAST_DISK_FREE, "/ssd", free);
            }
            if let Some(half) = older {
                report.metrics.set_labeled(&catalog::DISK_OUTDATED, half, 1);
            }
            assert_eq!(faulty_half(&report, "/disk", fault), named);
        }
    }
}
