//! Collects all findings of one look, and leaves out those that an operator has acknowledged.

use std::collections::{BTreeMap, BTreeSet};
use world::shell::quoted;

use super::{
    problems_by_subject,
    subjects::{self, Subject},
};
use crate::{
    checks::{Ends, MACHINE_DOWN},
    cluster::{ClusterState, Server, Session, SessionState, Volume},
    conditions::Conditions,
    event::{Event, Fault},
    format,
    report::Role,
    warning::Warning,
};

/// A disk gets a warning from this share of its space or its inodes in use.
const FILLING_PERCENT: u64 = 85;
/// With less free space, hardly any write is accepted.
const MIN_FREE_BYTES: u64 = 1 << 20;

/// A problem or a warning with its text.
pub(super) struct Entry {
    pub(super) summary: String,
    pub(super) fault: Fault,
}

pub(super) struct Survey {
    /// Worst first. A machine that is down comes before the problems of its servers.
    pub(super) problems: Vec<Entry>,
    /// With the advice.
    pub(super) warnings: Vec<Warning>,
    pub(super) subjects: BTreeMap<String, Subject>,
    /// The keys of the findings that an operator has acknowledged.
    pub(super) acknowledged: BTreeSet<String>,
}

impl Survey {
    pub(super) fn of(cluster: &ClusterState, conditions: &Conditions) -> Self {
        let open = conditions.open.iter().filter(|it| conditions.is_acknowledged(&it.receipt()));
        let mut survey = Self {
            problems: Vec::new(),
            warnings: Vec::new(),
            subjects: subjects::all(cluster, conditions),
            acknowledged: open.filter_map(|it| it.problem.as_ref().map(Fault::key)).collect(),
        };
        for (subject, it) in problems_by_subject(cluster, conditions) {
            let fault = survey.fault(it.code, subject, &it.severity.to_string(), it.remedy);
            let due = conditions.certificate_expiries.get(&fault.subject).copied();
            let due = due.filter(|_| it.code == "certificate_expiring");
            survey.problems.push(Entry { summary: it.summary, fault: Fault { due, ..fault } });
        }
        survey.add_machines_that_are_down(cluster, conditions);
        let disk = |server: &Server| {
            let storage = server.storage.filter(|_| server.up)?;
            Warning::of_disk(server, (storage.total_bytes, storage.free_bytes), conditions)
        };
        let warnings =
            cluster.servers.iter().filter_map(disk).chain(full_volume(cluster, conditions));
        let warnings = warnings.chain(cluster.sessions.iter().filter_map(silent_mount));
        let hidden: Vec<_> =
            conditions.open.iter().filter_map(|it| survey.hidden(it, conditions)).collect();
        for warning in warnings.chain(conditions.warnings.clone()).chain(hidden) {
            survey.add_warning(warning, conditions);
        }
        survey
    }

    pub(super) fn fault(
        &self,
        code: &str,
        subject: String,
        severity: &str,
        remedy: String,
    ) -> Fault {
        let machine = self.subjects.get(&subject).and_then(|it| it.machine.clone());
        let (code, severity) = (code.to_owned(), severity.to_owned());
        Fault { code, subject, severity, remedy, machine, ..Fault::default() }
    }

    fn add_warning(&mut self, mut warning: Warning, conditions: &Conditions) {
        if let Some(receipt) = &warning.receipt {
            if conditions.is_acknowledged(receipt) {
                self.acknowledged.insert(format!("{} {}", warning.code, warning.subject));
                return;
            }
            let cluster = conditions.cluster();
            let subject = quoted(&warning.subject);
            warning.remedy +=
                &format!("; `plumeria acknowledge {cluster} {subject}` dismisses this");
        }
        self.warnings.push(warning);
    }

    /// A machine is down if none of its servers answers, and nothing else is known about them.
    fn add_machines_that_are_down(&mut self, cluster: &ClusterState, conditions: &Conditions) {
        let mut machines = BTreeMap::<String, Vec<&Server>>::new();
        for server in &cluster.servers {
            if let Some(machine) =
                self.subjects.get(&server.to_string()).and_then(|it| it.machine.clone())
            {
                machines.entry(machine).or_default().push(server);
            }
        }
        for (name, servers) in machines {
            let is_alive = |it: &&Server| {
                conditions.answers(it)
                    || conditions.clock_refusal(it).is_some()
                    || conditions.distant_releases.contains_key(&(it.role, it.node))
            };
            let is_own = |it: &Entry| it.fault.machine.as_ref() == Some(&name);
            let is_silence =
                |it: &Entry| ["server_down", "server_unreachable"].contains(&&*it.fault.code);
            let is_explained = self.problems.iter().any(|it| is_own(it) && !is_silence(it));
            let Some(first) = self.problems.iter().position(is_own) else { continue };
            if is_explained || servers.iter().any(is_alive) {
                continue;
            }
            let remedy = match conditions.machine_of(servers[0]) {
                Some(machine) => super::servers::dead_machine_remedy(machine, conditions.cluster()),
                None => {
                    "switch the machine on, check its network, and start its servers".to_owned()
                }
            };
            let fault = self.fault(MACHINE_DOWN.code, name.clone(), "degraded", remedy);
            self.problems.insert(first, Entry { summary: format!("{name} is down"), fault });
        }
    }

    /// Reports a recorded problem whose subject is silent, unless another problem reports the silence.
    /// Damage to a disk is always reported, because it remains after the machine returns.
    fn hidden(&self, began: &Event, conditions: &Conditions) -> Option<Warning> {
        let fault = began.problem.as_ref()?;
        let subject = self.subjects.get(&fault.subject).filter(|it| !it.is_seen)?;
        let name = subject.machine.as_ref().unwrap_or(&fault.subject);
        let is_related = |it: &Entry| {
            fault.subject.ends_with(&it.fault.subject) && !it.fault.subject.is_empty()
                || subject.machine.is_some() && it.fault.machine == subject.machine
        };
        let warning = if let Some(due) = fault.due.filter(|due| *due < conditions.time) {
            let due = wire::pki::format_time(due);
            Warning::new(
                "certificate_expired",
                &fault.subject,
                format!(
                    "the certificate of {name} has expired at {due}, and the machine has not reported since"
                ),
                format!("run `plumeria cert renew` on {name}, and correct what it reports"),
            )
        } else if !matches!(fault.check().ends, Ends::WithReport | Ends::ByReplacement)
            || fault.subject.is_empty()
            || fault.code == "certificate_expired"
            || fault.check().ends == Ends::WithReport && self.problems.iter().any(is_related)
        {
            return None;
        } else {
            let summary =
                format!("{name} does not report, so this may still be true: {}", began.summary);
            Warning::new(
                "unconfirmed",
                &fault.subject,
                summary,
                "start its mount or its server".to_owned(),
            )
        };
        Some(Warning { receipt: Some(began.receipt()), ..warning })
    }
}

fn silent_mount(session: &Session) -> Option<Warning> {
    (session.state == SessionState::Silent && session.role == Role::Mount).then(|| {
        let summary = format!("the mount {} is suspended, cut off or dead", session.name);
        let remedy = "if it should be running, check its machine and the network; its session ends when \
                      another client needs it, or by default after 15 minutes";
        Warning::new("mount_silent", &session.name, summary, remedy.to_owned())
    })
}

fn full_volume(cluster: &ClusterState, conditions: &Conditions) -> Option<Warning> {
    let Volume { total_bytes, free_bytes, unavailable_groups, .. } = cluster.volume?;
    (total_bytes > 0 && free_bytes < MIN_FREE_BYTES && unavailable_groups == 0).then(|| {
        let remedy = format!(
            "delete files or snapshots, remove other programs' files from the disks, or add disks; \
             `plumeria server ls {}` shows which disk is full",
            conditions.cluster()
        );
        Warning::new("volume_full", "", "the volume has no free space".to_owned(), remedy)
    })
}

/// The share of `total` that is in use, if that needs a warning.
fn filling_percent(total: u64, free: u64) -> Option<u128> {
    let percent = (u128::from(total.saturating_sub(free)) * 100).checked_div(total.into())?;
    (percent >= FILLING_PERCENT.into()).then_some(percent)
}

impl Warning {
    /// The warning for the inodes of a `directory` of `server`, if it needs one.
    #[must_use]
    pub fn of_inodes(
        server: &Server,
        directory: &str,
        (total, free): (u64, u64),
        conditions: &Conditions,
    ) -> Option<Self> {
        let percent = filling_percent(total, free)?;
        let summary = format!(
            "the disk of {server} ({directory} on {}) has used {percent}% of its inodes, with {free} free",
            conditions.place_of(server)
        );
        let remedy = "remove other programs' files from that disk, which `du --inodes` finds";
        Some(Self::new("disk_filling", &server.to_string(), summary, remedy.to_owned()))
    }

    /// The warning for the disk of `server`, if it needs one.
    #[must_use]
    pub fn of_disk(
        server: &Server,
        (total, free): (u64, u64),
        conditions: &Conditions,
    ) -> Option<Self> {
        let place = conditions.machine_of(server).map(|it| format!(" on {}", it.name));
        filling_percent(total, free).map(|percent| {
            let (place, free) = (place.unwrap_or_default(), format::bytes(free));
            let summary =
                format!("the disk of {server}{place} is {percent}% full, with {free} free");
            let remedy = match server.role {
                Role::Block => super::servers::space_remedy(server.node, conditions),
                _ => "remove other programs' files from that disk, or enlarge it".to_owned(),
            };
            Self::new("disk_filling", &server.to_string(), summary, remedy)
        })
    }
}
