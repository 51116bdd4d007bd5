//! The one list of what can be wrong with a cluster.
//!
//! `health`, `status`, `doctor`, the dashboard, the history and the metrics all take their findings
//! from one assessment. This list says how each finding is passed on, how it ends, and which others
//! it explains.

use self::{
    Ends::{ByAcknowledgement, ByReplacement, InRecords, Unnoticed, WithReport},
    Link::{Absence, Alone, Copies, Machine, Server, Symptom},
    Notice::{Event, Message, Nothing},
};
use crate::event::{self, Fault};

/// How a finding is passed on, besides being shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Notice {
    /// It is recorded and sent.
    Message,
    /// It is only recorded.
    Event,
    Nothing,
}

/// What it means that a look no longer shows a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ends {
    /// It is gone, because the coordinators would know of it.
    InRecords,
    /// It is gone if its subject has reported. Otherwise it may only be hidden.
    WithReport,
    /// As [`WithReport`], and the disk must be a new one.
    ByReplacement,
    /// An operator has acknowledged it with a command of its own.
    ByAcknowledgement,
    /// It tells of the past, and is no longer recent. That needs no message.
    Unnoticed,
}

/// How a finding is related to others. Causes come first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Link {
    /// It takes all servers of a machine out of service.
    Machine,
    /// It says why one server is out of service.
    Server,
    /// It says only that a server is out of service.
    Absence,
    /// Copies are lacking, as they are while any block server is out of service.
    Copies,
    /// Any of the above can cause it for a short time.
    Symptom,
    Alone,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Check {
    pub(crate) code: &'static str,
    pub(crate) notice: Notice,
    pub(crate) ends: Ends,
    pub(crate) link: Link,
}

const fn check(code: &'static str, notice: Notice, ends: Ends, link: Link) -> Check {
    Check { code, notice, ends, link }
}

/// These decide the verdict.
pub(crate) const PROBLEMS: &[Check] = &[
    // Nothing is recorded without a majority, so each machine sends that by itself.
    check("no_majority", Event, InRecords, Alone),
    check("no_leader", Message, InRecords, Alone),
    check("map_suspended", Message, InRecords, Alone),
    check("data_unavailable", Message, InRecords, Alone),
    check("recovery_blocked", Message, InRecords, Alone),
    check("syncs_lost", Message, ByAcknowledgement, Alone),
    check("blocks_lost", Message, WithReport, Alone),
    check("damage_unrepaired", Message, WithReport, Alone),
    check("server_down", Message, WithReport, Absence),
    check("server_unreachable", Message, WithReport, Absence),
    check("server_restarting", Message, WithReport, Server),
    check("server_slow", Message, WithReport, Absence),
    check("disk_missing", Message, WithReport, Server),
    check("disk_full", Message, WithReport, Server),
    check("server_rolled_back", Message, WithReport, Server),
    check("clone_refused", Message, InRecords, Alone),
    check("maintenance", Event, InRecords, Machine),
    check("coordinator_missing", Message, WithReport, Absence),
    check("coordinator_lagging", Message, WithReport, Absence),
    check("under_replicated", Message, WithReport, Copies),
    check("repair_paused", Message, WithReport, Alone),
    check("too_few_domains", Message, InRecords, Alone),
    check("map_refused", Message, InRecords, Alone),
    check("session_expired", Message, InRecords, Symptom),
    check("mount_failed", Message, WithReport, Alone),
    check("certificate_expiring", Message, WithReport, Alone),
    check("ca_expiring", Message, InRecords, Alone),
    check("ca_replacement_stalled", Message, WithReport, Alone),
    check("schedule_stopped", Message, WithReport, Alone),
    check("backup_overdue", Message, WithReport, Alone),
    check("backup_damaged", Message, WithReport, Alone),
    check("backup_upkeep_failed", Message, WithReport, Alone),
    check("standby_overdue", Message, WithReport, Alone),
    check("disk_stalled", Message, WithReport, Server),
    check("coordinator_disk_full", Message, WithReport, Server),
    check("path_broken", Message, WithReport, Symptom),
    check("mount_waiting", Message, WithReport, Symptom),
    check("volume_abnormal", Message, WithReport, Alone),
];

/// Stands for the problems of all servers on one machine.
pub(crate) const MACHINE_DOWN: Check = check("machine_down", Message, WithReport, Machine);

/// These need attention soon.
pub(crate) const WARNINGS: &[Check] = &[
    check("disk_filling", Message, WithReport, Alone),
    check("volume_full", Message, WithReport, Alone),
    check("damage_repaired", Message, ByReplacement, Alone),
    check("backup_failed", Message, WithReport, Alone),
    check("cluster_off", Message, Unnoticed, Alone),
    check("quota_filling", Message, InRecords, Alone),
    check("calls_failed", Message, Unnoticed, Alone),
    check("s3_requests_failing", Message, WithReport, Symptom),
    check("frequent_elections", Message, Unnoticed, Alone),
    check("changes_lost", Message, WithReport, Alone),
    check("unsaved_files", Message, WithReport, Alone),
    check("certificate_expired", Message, WithReport, Machine),
    check("s3_certificate_expiring", Message, WithReport, Alone),
    check("wrong_clock", Message, WithReport, Alone),
    check("notification_failed", Message, InRecords, Alone),
];

/// These may be intended.
pub(crate) const ADVICE: &[Check] = &[
    check("no_backup", Nothing, InRecords, Alone),
    check("backup_old", Nothing, InRecords, Alone),
    check("cluster_stopped", Event, Unnoticed, Alone),
    // A sleeping laptop harms nobody. If another mount needs its locks, that one reports its wait.
    check("mount_silent", Nothing, InRecords, Alone),
    check("mixed_releases", Nothing, InRecords, Alone),
    check("no_room_for_repair", Nothing, InRecords, Alone),
    check("rebalancing_paused", Nothing, InRecords, Alone),
    check("slow_disk", Nothing, InRecords, Alone),
    check("task_failing", Nothing, InRecords, Alone),
    check("unconfirmed", Nothing, InRecords, Alone),
];

impl Check {
    /// The check with this code. One of a later release is sent, and ends when it is not seen.
    pub(crate) fn of(code: &str) -> Self {
        let mut all = PROBLEMS.iter().chain(WARNINGS).chain(ADVICE).chain([&MACHINE_DOWN]);
        all.find(|it| it.code == code).copied().unwrap_or(check("", Message, InRecords, Alone))
    }
}

pub(crate) fn is_advice(code: &str) -> bool {
    ADVICE.iter().any(|it| it.code == code)
}

impl event::Event {
    /// Whether this is a beginning or an end that the JSON of a notification lists.
    #[must_use]
    pub fn is_for_notification(&self) -> bool {
        self.problem.as_ref().is_some_and(|it| it.check().notice == Message)
    }
}

impl Fault {
    pub(crate) fn check(&self) -> Check {
        Check::of(&self.code)
    }

    /// Whether a reader who knows of this would expect `other`.
    pub(crate) fn explains(&self, other: &Self) -> bool {
        let cause = self.check().link;
        let is_of_blocks = self.subject.starts_with(&crate::Role::Block.to_string());
        match (cause, other.check().link) {
            _ if (&self.code, &self.subject) == (&other.code, &other.subject) => false,
            (Machine, Absence) => self.machine.is_some() && self.machine == other.machine,
            (Server | Absence, Absence) => self.subject == other.subject,
            (Machine | Server | Absence, Copies) => cause == Machine || is_of_blocks,
            (Machine | Server | Absence, Symptom) => true,
            _ => false,
        }
    }
}
