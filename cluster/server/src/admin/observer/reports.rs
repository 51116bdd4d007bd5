//! Finds lost blocks, failed or waiting mounts, and expiring certificates in the reports of running processes.

use std::collections::BTreeMap;

use client::format_time;
use metrics::catalog::{self, Metric};
use monitor::{Finding, Machine, Report, Role, Server, SessionState};
use runtime::mount_state::Condition;
use wire::rights::SessionOwner;

use crate::admin::rows::SessionRow;

/// A certificate is overdue after this share of the time between its renewal date and its end.
const OVERDUE_SHARE: f64 = 0.25;

/// A running server and its reply.
pub(super) type Answer<'a> = (&'a Server, Result<Report, String>);

/// The servers that have sent reports.
pub(super) fn reported<'a>(
    answers: &'a [Answer<'_>],
) -> impl Iterator<Item = (&'a Server, &'a Report)> {
    answers.iter().filter_map(|(server, reply)| Some((*server, reply.as_ref().ok()?)))
}

/// Each directory of a server whose file system limits its inodes, with all of those and the free ones.
pub(super) fn inodes(report: &Report) -> impl Iterator<Item = (&str, u64, u64)> {
    report.metrics.numbers(&catalog::DISK_INODES).filter_map(|(directory, total)| {
        let free = report.metrics.number(&catalog::DISK_FREE_INODES, directory)?;
        Some((directory, total as u64, free as u64))
    })
}

pub(super) fn number(report: &Report, metric: &Metric) -> Option<f64> {
    report.metrics.number(metric, "")
}

/// The findings on the block servers: lost data first.
pub(super) fn of_block_servers(answers: &[Answer<'_>]) -> Vec<Finding> {
    let (mut damage, mut unreachable) = (Vec::new(), Vec::new());
    for (server, reply) in answers.iter().filter(|(server, _)| server.role == Role::Block) {
        let node = server.node;
        match reply {
            Err(error) if server.up => {
                unreachable.push(Finding::Unreachable { node, error: error.clone() });
            }
            Err(_) => {}
            Ok(report) => {
                let blocks = number(report, &catalog::SCRUB_LOST_BLOCKS).unwrap_or(0.0) as u64;
                if blocks > 0 {
                    damage.push(Finding::BlocksLost { node, blocks });
                } else if number(report, &catalog::UNREPAIRED_READS) > Some(0.0) {
                    damage.push(Finding::UnrepairedReads { node });
                }
            }
        }
    }
    damage.extend(unreachable);
    damage
}

pub(super) fn fast_devices(answers: &[Answer<'_>]) -> BTreeMap<u64, u64> {
    let device = |(server, report): (&Server, &Report)| {
        Some((server.node, report.metrics.numbers(&catalog::FAST_DISK_DEVICE).next()?.1 as u64))
    };
    reported(answers).filter_map(device).collect()
}

/// The sessions whose reports are current, with those reports.
pub(super) fn reporting(sessions: &[SessionRow]) -> impl Iterator<Item = (&SessionRow, &Report)> {
    let live = sessions.iter().filter(|row| row.state() == SessionState::Live);
    live.filter_map(|row| Some((row, row.latest.report.as_ref()?)))
}

pub(super) fn client_name(row: &SessionRow) -> String {
    format!("the {} {}", if row.is_s3_gateway() { "S3 gateway" } else { "mount" }, row.location)
}

/// A mount that is not ready waits or has failed. One without a session of its own reports that under
/// the session of a tool.
pub(super) fn of_mounts(sessions: &[SessionRow]) -> Vec<Finding> {
    let finding = |(row, report): (&SessionRow, &Report)| {
        let name = row.location.clone();
        Some(match Condition::of_report(report) {
            Condition::Waiting { cause, .. } => {
                Finding::MountWaiting { client: client_name(row), cause }
            }
            Condition::Failed { reason } if row.is_s3_gateway() => {
                Finding::GatewayFailed { name, reason }
            }
            Condition::Failed { reason } => Finding::MountFailed { name, reason },
            _ => return None,
        })
    };
    reporting(sessions).filter_map(finding).collect()
}

pub(super) fn of_csi_drivers(sessions: &[SessionRow]) -> Vec<Finding> {
    let finding = |(row, report): (&SessionRow, &Report)| {
        let count = number(report, &catalog::CSI_ABNORMAL_VOLUMES)? as u64;
        (count > 0).then(|| Finding::AbnormalVolumes { driver: row.location.clone(), count })
    };
    reporting(sessions).filter_map(finding).collect()
}

/// At most one finding for each machine, and one for the CA. `own_ca_expiry` is that of this process.
/// Also returns when the certificates of those machines expire.
pub(super) fn of_certificates(
    answers: &[Answer<'_>],
    sessions: &[SessionRow],
    machines: &[Machine],
    own_ca_expiry: Option<i64>,
    now: i64,
) -> (Vec<Finding>, BTreeMap<String, i64>) {
    let servers = answers.iter().filter_map(|(server, reply)| {
        let machine = machines.iter().find(|machine| machine.has(server)).map(|it| it.node);
        Some((machine, server.to_string(), reply.as_ref().ok()?))
    });
    let mounts = reporting(sessions).map(|(row, report)| {
        let machine = SessionOwner::of_session(row.session).map(SessionOwner::node);
        (machine, format!("the mount {}", row.location), report)
    });
    let (mut overdue, mut ca_expiries) = (BTreeMap::new(), Vec::from_iter(own_ca_expiry));
    let mut expiries = BTreeMap::new();
    for (machine, process, report) in servers.chain(mounts) {
        ca_expiries.extend(number(report, &catalog::CA_EXPIRY).map(|time| time as i64));
        if let Some(expiry) = expiry_if_overdue(report) {
            expiries.extend(machine.map(|node| (format!("node {node}"), expiry)));
            let (key, expires_at) = (machine.ok_or_else(|| process.clone()), format_time(expiry));
            overdue.entry(key).or_insert(Finding::CertificateExpiring {
                machine,
                process,
                expires_at,
            });
        }
    }
    let warn_before = now.saturating_add(nodes::CA_EXPIRY_WARNING.as_secs() as i64);
    let ca = ca_expiries.into_iter().min().filter(|expiry| *expiry < warn_before);
    let ca = ca.map(|expiry| Finding::CaExpiring { expires_at: format_time(expiry) });
    (ca.into_iter().chain(overdue.into_values()).collect(), expiries)
}

fn expiry_if_overdue(report: &Report) -> Option<i64> {
    let renewal = number(report, &catalog::CERTIFICATE_RENEWAL)?;
    let expiry = number(report, &catalog::CERTIFICATE_EXPIRY)?;
    (report.time > renewal + (expiry - renewal) * OVERDUE_SHARE).then_some(expiry as i64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiry_of_the_ca_is_reported_30_days_ahead() {
        let findings =
            |days_left: i64| of_certificates(&[], &[], &[], Some(days_left * 86_400), 0).0;
        assert_eq!(findings(31), []);
        for days_left in [29, -1] {
            assert!(matches!(findings(days_left)[..], [Finding::CaExpiring { .. }]));
        }
    }
}
