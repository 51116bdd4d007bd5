//! The verdict together with the margin and the warnings, which do not change it.

use serde::Serialize;

use super::{Health, problems_by_subject};
use crate::{
    cluster::{ClusterState, Server},
    conditions::Conditions,
    event::{Event, Fault},
    format,
    report::Role,
    tracker::Look,
    warning::{Margin, Warning},
};

/// A disk gets a warning from this share of its space in use.
const FILLING_PERCENT: u64 = 85;

impl Warning {
    /// The warning for the disk of `server`, if it needs one.
    #[must_use]
    pub fn of_disk(
        server: &Server,
        (total, free): (u64, u64),
        conditions: &Conditions,
    ) -> Option<Self> {
        let percent = (u128::from(total.saturating_sub(free)) * 100).checked_div(total.into())?;
        let place = conditions.machine_of(server).map(|it| format!(" on {}", it.name));
        (percent >= FILLING_PERCENT.into()).then(|| Self {
            code: "disk_filling",
            subject: server.to_string(),
            summary: format!(
                "the disk of {server}{} is {percent}% full, with {} free",
                place.unwrap_or_default(),
                format::bytes(free)
            ),
            remedy: match server.role {
                Role::Block => super::servers::space_remedy(server, conditions),
                _ => "remove other programs' files from that disk, or enlarge it".to_owned(),
            },
        })
    }
}

/// All that `plumeria health` shows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Assessment {
    /// The verdict.
    #[serde(flatten)]
    pub health: Health,
    /// `None` while the volume map is unreadable.
    pub margin: Option<Margin>,
    /// The warnings.
    pub warnings: Vec<Warning>,
}

impl Assessment {
    /// Judges `cluster` and its `conditions`.
    #[must_use]
    pub fn of(cluster: &ClusterState, conditions: &Conditions) -> Self {
        let health = Health::with_conditions(cluster, conditions);
        Self { health, margin: conditions.margin, warnings: warnings(cluster, conditions) }
    }
}

fn warnings(cluster: &ClusterState, conditions: &Conditions) -> Vec<Warning> {
    let disk = |server: &Server| {
        let storage = server.storage.filter(|_| server.up)?;
        Warning::of_disk(server, (storage.total_bytes, storage.free_bytes), conditions)
    };
    cluster.servers.iter().filter_map(disk).chain(conditions.warnings.clone()).collect()
}

impl Look {
    /// What `cluster` and its `conditions` show at `time`, in seconds since 1970.
    #[must_use]
    pub fn of(cluster: &ClusterState, conditions: &Conditions, time: i64) -> Self {
        let began = |code: &str, subject, severity, summary: &str, remedy| {
            Event::began(time, summary, Fault { code: code.to_owned(), subject, severity, remedy })
        };
        let problems = problems_by_subject(cluster, conditions).into_iter();
        let problems = problems.map(|(subject, it)| {
            began(it.code, subject, it.severity.to_string(), &it.summary, it.remedy)
        });
        let warnings = warnings(cluster, conditions).into_iter();
        let warnings = warnings
            .map(|it| began(it.code, it.subject, "warning".to_owned(), &it.summary, it.remedy));
        Self { problems: problems.chain(warnings).collect(), is_complete: cluster.volume.is_some() }
    }
}
