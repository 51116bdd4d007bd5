//! The problem and the remedy for each [`Finding`].

use world::shell::quoted;

use super::{
    backups::Backups,
    half_failures,
    outage::NO_LEADER_REMEDY,
    problem::{Problem, Verdict, degraded},
    servers::{failed_disk_remedy, paused_repair_remedy},
};
use crate::{
    conditions::Conditions,
    finding::{Finding, Lag},
    format,
    report::Role,
};

pub(super) fn problem(finding: &Finding, conditions: &Conditions) -> Problem {
    let cluster = conditions.cluster();
    let name_of = |machine: &u64| conditions.machine_name(*machine);
    let add = |node: &u64, address: &str| {
        format!("`plumeria raft add {cluster} {node} --address {}`", quoted(address))
    };
    match finding {
        Finding::NoLeader { group } => Problem {
            code: "no_leader",
            severity: Verdict::Unavailable,
            summary: format!("the coordinators have no leader in {group}"),
            remedy: NO_LEADER_REMEDY.to_owned(),
        },
        Finding::CoordinatorMissing { node, address } => degraded(
            "coordinator_missing",
            format!("coordinator {node} is no voter, so the cluster tolerates fewer failures"),
            match address {
                Some(address) => format!(
                    "a new machine joins within seconds; otherwise run {}. If it was removed on \
                     purpose, stop it and delete its configuration file",
                    add(node, address)
                ),
                None => format!(
                    "run `systemctl restart plumeria` on {}, and see its log; if the machine is \
                     lost for good, run `plumeria node remove {cluster} {node}`",
                    name_of(node)
                ),
            },
        ),
        Finding::CoordinatorNotReplaced => degraded(
            "coordinator_missing",
            "only two coordinators are left, so the cluster stops if either fails".to_owned(),
            format!(
                "join another machine with a token from `plumeria token create {cluster} --roles \
                 coordinator,block`"
            ),
        ),
        Finding::CoordinatorLagging { node, group, lag, moved_to, successor } => {
            let state = match lag {
                Lag::Rebuilding => "is being rebuilt, and does not vote".to_owned(),
                Lag::NoLeader => "does not hear from the leader".to_owned(),
                Lag::Entries(entries) => format!("lags by {entries} entries"),
            };
            let check = "check its disk, its log, and the network between it and the leader";
            let remedy = match (lag, successor, moved_to) {
                (.., Some(address)) => format!(
                    "the leader calls it at another address; if it has moved, run {}; otherwise \
                     {check}",
                    add(node, address)
                ),
                (Lag::Rebuilding, ..) => format!(
                    "that ends by itself while a majority of the other coordinators is up; \
                     otherwise {check}"
                ),
                (Lag::Entries(_), Some(successor), _) => format!(
                    "{check}; if it was restored from an image, run `plumeria raft transfer \
                     {cluster} {successor} --group {group}`"
                ),
                _ => check.to_owned(),
            };
            degraded(
                "coordinator_lagging",
                format!("coordinator {node} {state} in {group}"),
                remedy,
            )
        }
        Finding::Unreachable { node, error } => degraded(
            "server_unreachable",
            format!("block server {node} has a lease, but does not answer this machine: {error}"),
            "unless it has just stopped or frozen, check its address and the firewall",
        ),
        Finding::Restarting { machine, name, block_server, error, is_retried } => {
            let machine = name_of(machine);
            let (state, next) = if *is_retried {
                ("keeps restarting", "and it starts by itself".to_owned())
            } else {
                ("cannot start", format!("then run `systemctl restart plumeria` on {machine}"))
            };
            let disk = block_server.map(|node| format!(". {}", failed_disk_remedy(node, &machine)));
            degraded(
                "server_restarting",
                format!("{name} on {machine} {state}: {error}"),
                format!("correct that, {next}{}", disk.unwrap_or_default()),
            )
        }
        Finding::Clone { node, address } => degraded(
            "clone_refused",
            format!("a copy of block server {node} runs at {address}, and is refused"),
            "stop the copy; to use its machine, empty its node directory and its disks, and join it \
             with a new token",
        ),
        Finding::RolledBack { node, unavailable_groups, awaited } => {
            rolled_back(*node, *unavailable_groups, awaited, conditions)
        }
        Finding::Maintenance { machine, until } => degraded(
            "maintenance",
            format!("{} is in maintenance, at most until {until}", name_of(machine)),
            format!("when the work is done, run `plumeria node resume {cluster} {machine}`"),
        ),
        Finding::BlocksLost { node, blocks } => degraded(
            "blocks_lost",
            format!(
                "block server {node} has {} without an intact copy",
                format::count(*blocks, "block")
            ),
            format!(
                "`plumeria server scrub {cluster} --status` names the files; restore or delete \
                 them and the snapshots that have them, then run `plumeria server scrub {cluster}`"
            ),
        ),
        Finding::UnrepairedReads { node } => degraded(
            "damage_unrepaired",
            format!(
                "a read has found damage on block server {node} that no other copy could repair"
            ),
            format!("run `plumeria server scrub {cluster}`, which repairs it or names the files"),
        ),
        Finding::CertificateExpiring { machine, process, expires_at } => {
            let place =
                machine.as_ref().map_or_else(|| format!("the machine of {process}"), name_of);
            degraded(
                "certificate_expiring",
                format!(
                    "the certificate of {place} is not being renewed, and expires at {expires_at}"
                ),
                format!("run `plumeria cert renew` on {place}, and correct what it reports"),
            )
        }
        Finding::CaExpiring { expires_at } => degraded(
            "ca_expiring",
            format!("the CA expires at {expires_at}, and the cluster then stops"),
            format!(
                "run `plumeria cert replace-ca {cluster}`; for a CA of your own, add --ca-cert and \
                 --ca-key"
            ),
        ),
        Finding::CaReplacementStalled { machine } => degraded(
            "ca_replacement_stalled",
            format!(
                "{} has not switched to the new CA, so the old one is still trusted",
                name_of(machine)
            ),
            format!(
                "run `plumeria cert renew` on {}, and correct what it reports",
                name_of(machine)
            ),
        ),
        Finding::ScheduleStopped { volume, period, failure } => {
            stopped_schedule(volume, period, failure.as_deref(), cluster)
        }
        Finding::BackupOverdue { volume, repository, repository_id, age_seconds } => {
            Backups { cluster, volume, repository, repository_id }.overdue(*age_seconds)
        }
        Finding::Backups { volume, repository, repository_id, fault } => {
            Backups { cluster, volume, repository, repository_id }.problem(*fault)
        }
        Finding::GatewayFailed { name, reason } => degraded(
            "mount_failed",
            format!("the S3 gateway {name} cannot serve: {reason}"),
            "correct that; restart the gateway if it does not continue by itself",
        ),
        Finding::MountFailed { name, reason } => degraded(
            "mount_failed",
            format!("the mount {name} has failed: {reason}"),
            "correct that, then mount it again or restart its unit, which replaces it",
        ),
        Finding::MountWaiting { client, cause } => half_failures::wait(client, cause, cluster),
        Finding::AbnormalVolumes { driver, count } => degraded(
            "volume_abnormal",
            format!("{count} of the volumes that {driver} has published are abnormal"),
            "follow the log of that driver, which names each pod's directory and its remedy",
        ),
        Finding::Disk { role, node, directory, fault } => {
            half_failures::disk((*role, *node), directory, *fault, conditions)
        }
        Finding::RepairPaused { node, free_bytes, margin_bytes, backlog_bytes, draining } => {
            let work = if draining.is_empty() { "repair" } else { "drain" };
            let [free, margin, backlog] =
                [*free_bytes, *margin_bytes, *backlog_bytes].map(format::bytes);
            let reason = match margin_bytes {
                0 => "is full: data with only one copy takes even the room for writers".to_owned(),
                _ => format!("has {free} free, and keeps {margin} for writers"),
            };
            let summary = format!(
                "a {work} has paused with {backlog} left to copy, because block server {node} {reason}"
            );
            degraded("repair_paused", summary, paused_repair_remedy(*node, draining, conditions))
        }
        Finding::Path { from, to, fault } => half_failures::path(from, to, *fault),
    }
}

/// What a finding is about. It has the same name in all problems of one server or mount.
pub(super) fn subject(finding: &Finding) -> String {
    match finding {
        Finding::CoordinatorNotReplaced | Finding::CaExpiring { .. } => String::new(),
        Finding::CoordinatorMissing { node, .. } | Finding::CoordinatorLagging { node, .. } => {
            format!("{} {node}", Role::Coordinator)
        }
        Finding::Unreachable { node, .. }
        | Finding::Restarting { block_server: Some(node), .. }
        | Finding::Clone { node, .. }
        | Finding::RolledBack { node, .. }
        | Finding::BlocksLost { node, .. }
        | Finding::RepairPaused { node, .. }
        | Finding::UnrepairedReads { node } => format!("{} {node}", Role::Block),
        Finding::Disk { role, node, .. } => format!("{role} {node}"),
        Finding::Maintenance { machine, .. }
        | Finding::CaReplacementStalled { machine }
        | Finding::CertificateExpiring { machine: Some(machine), .. } => format!("node {machine}"),
        Finding::ScheduleStopped { volume, period, .. } => format!("{period} of volume {volume}"),
        Finding::BackupOverdue { volume, repository_id, .. }
        | Finding::Backups { volume, repository_id, .. } => {
            format!("{repository_id} of volume {volume}")
        }
        Finding::NoLeader { group: name }
        | Finding::Restarting { name, .. }
        | Finding::CertificateExpiring { process: name, .. }
        | Finding::GatewayFailed { name, .. }
        | Finding::MountFailed { name, .. }
        | Finding::MountWaiting { client: name, .. }
        | Finding::AbnormalVolumes { driver: name, .. }
        | Finding::Path { from: name, .. } => name.clone(),
    }
}

fn rolled_back(node: u64, groups: u64, awaited: &[u64], conditions: &Conditions) -> Problem {
    const CODE: &str = "server_rolled_back";
    let summary = format!("block server {node} runs on an old image of its disk");
    if groups == 0 {
        let remedy =
            "it rejoins by itself once no journal has a replica there, and is then repaired";
        return degraded(CODE, summary, remedy);
    }
    // One command names all servers, because the first to serve overwrites those that still wait.
    let needs_consent = |finding: &Finding| match finding {
        Finding::RolledBack { node, unavailable_groups: 1.., .. } => Some(node.to_string()),
        _ => None,
    };
    let all: Vec<String> = conditions.findings.iter().filter_map(needs_consent).collect();
    let others: Vec<String> = awaited.iter().map(u64::to_string).collect();
    let start_others = match &others[..] {
        [] => String::new(),
        [only] => format!("start block server {only}, or "),
        _ => format!("start block servers {}, or ", others.join(", ")),
    };
    Problem {
        code: CODE,
        severity: Verdict::Unavailable,
        summary: format!(
            "{summary}, and no running server has a current copy of {}",
            format::count(groups, "placement group")
        ),
        remedy: format!(
            "{start_others}put its current disk back; if the newer data is lost for good, give it up \
             with `plumeria recover accept-rollback {} {}`",
            conditions.cluster(),
            all.join(" ")
        ),
    }
}

fn stopped_schedule(volume: &str, period: &str, failure: Option<&str>, cluster: &str) -> Problem {
    let schedule = format!("plumeria snapshot schedule {cluster} --volume {}", quoted(volume));
    let (cause, remedy) = match failure {
        Some(failure) => (failure, format!("correct that, then run `{schedule} --now`")),
        None => (
            "no mount or worker takes them",
            format!(
                "run `{schedule} --now`, and keep the volume mounted for writing; or end the \
                 schedule with `{schedule} --{period} 0`"
            ),
        ),
    };
    let summary = format!("the {period} snapshots of volume {volume} have stopped: {cause}");
    degraded("schedule_stopped", summary, remedy)
}
