//! The leader's record of the servers that the supervisors of the machines cannot keep running.

use std::{collections::BTreeMap, time::Duration};

use world::Time;

use crate::map::{MachineReport, MachineStatus, Map};

/// How long a report counts. A supervisor repeats it every other second.
const REPORT_LIFETIME: Duration = Duration::from_secs(6);
/// Limit on the supervisors that report under one node number. Only clones make it more than one.
const MAX_SUPERVISORS: usize = 8;

/// The current reports that name a failure, by machine and supervisor, with their times.
#[derive(Default)]
pub(super) struct Machines(BTreeMap<(u64, u128), (MachineReport, Time)>);

impl Machines {
    pub(super) fn record(&mut self, report: MachineReport, now: Time) {
        let machine = report.machine;
        self.0.remove(&(machine, report.process));
        if !report.failures.is_empty()
            && self.current(now).filter(|other| other.machine == machine).count() < MAX_SUPERVISORS
        {
            self.0.insert((machine, report.process), (report, now));
        }
    }

    pub(super) fn current(&mut self, now: Time) -> impl Iterator<Item = &MachineReport> {
        self.0.retain(|_, (_, at)| now.since(*at) < REPORT_LIFETIME);
        self.0.values().map(|(report, _)| report)
    }
}

/// The answer to `report`.
pub(super) fn status(map: &Map, report: &MachineReport) -> MachineStatus {
    MachineStatus {
        in_maintenance: map.settings.maintenance.iter().any(|it| it.machine == report.machine),
        removed: report.servers.iter().copied().filter(|id| map.removed.contains(id)).collect(),
    }
}
