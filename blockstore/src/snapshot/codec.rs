//! The encoding of the catalog and its commands. Decoders return `None` for invalid messages.

use prost::Message as _;

use super::{Catalog, Command, History, Lineage, Period, Schedule, Snapshot, check_name};
use crate::{
    disk::Fence,
    ids::{Target, Volume},
    pb::{self, snapshot_command::What},
};

fn period(period: Option<Period>) -> Option<u32> {
    period.map(|period| period as u32)
}

/// The outer `None` means an unknown period.
#[expect(clippy::option_option, reason = "`?` removes the outer level at once")]
fn from_period(number: Option<u32>) -> Option<Option<Period>> {
    number.map_or(Some(None), |number| Period::ALL.get(number as usize).map(|it| Some(*it)))
}

const fn schedule(Schedule { hourly, daily, weekly }: Schedule) -> pb::Schedule {
    pb::Schedule { hourly, daily, weekly }
}

const fn from_schedule(pb::Schedule { hourly, daily, weekly }: pb::Schedule) -> Schedule {
    Schedule { hourly, daily, weekly }
}

impl Catalog {
    pub(crate) fn to_message(&self) -> pb::Catalog {
        let snapshot = |x: &Snapshot| pb::Snapshot {
            id: x.id,
            name: x.name.clone(),
            created: x.created,
            period: period(x.period),
            complete: x.is_complete,
            session: x.session.0,
            lineage: x.lineage.bounds(),
        };
        let history = |(volume, x): (&Volume, &History)| pb::VolumeSnapshots {
            volume: volume.0,
            live: x.live.bounds(),
            snapshots: x.snapshots.iter().map(snapshot).collect(),
            schedule: Some(schedule(x.schedule)),
            reverted_by: x.reverted_by.0,
        };
        let volumes = self.volumes.iter().map(history).collect();
        let Self { revision, changed, removals, .. } = *self;
        pb::Catalog { revision, changed, removals, volumes }
    }

    pub(crate) fn from_message(x: pb::Catalog) -> Option<Self> {
        let volumes = x.volumes.into_iter().map(from_history).collect::<Option<_>>()?;
        Some(Self { revision: x.revision, changed: x.changed, removals: x.removals, volumes })
    }

    /// The message in hexadecimal, for a block server's record of the map.
    pub(crate) fn to_text(&self) -> String {
        let digit = |value: u8| char::from_digit(value.into(), 16);
        let bytes = self.to_message().encode_to_vec();
        bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]).filter_map(digit).collect()
    }

    pub(crate) fn from_text(text: &str) -> Option<Self> {
        let byte = |pair: &[u8]| u8::from_str_radix(str::from_utf8(pair).ok()?, 16).ok();
        let bytes: Vec<u8> = text.as_bytes().chunks(2).map(byte).collect::<Option<_>>()?;
        Self::from_message(pb::Catalog::decode(&*bytes).ok()?)
    }
}

fn from_history(x: pb::VolumeSnapshots) -> Option<(Volume, History)> {
    let volume = Some(Volume(x.volume)).filter(|volume| *volume <= Volume::MAX_WITH_SNAPSHOTS)?;
    let live = Lineage::from_bounds(&x.live)?;
    let snapshot = |x: pb::Snapshot| {
        check_name(&x.name).ok()?;
        Some(Snapshot {
            id: x.id,
            name: x.name,
            created: x.created,
            period: from_period(x.period)?,
            is_complete: x.complete,
            handle: volume.with(Target::Snapshot(x.id)),
            session: Fence(x.session),
            lineage: Lineage::from_bounds(&x.lineage).filter(|it| it.last() < live.last())?,
        })
    };
    let snapshots = x.snapshots.into_iter().map(snapshot).collect::<Option<_>>()?;
    let schedule = from_schedule(x.schedule.unwrap_or_default());
    Some((volume, History { live, snapshots, schedule, reverted_by: Fence(x.reverted_by) }))
}

impl Command {
    pub(crate) fn to_message(&self, volume: Volume) -> pb::SnapshotCommand {
        let what = match *self {
            Self::Begin { ref name, period: scheduled, created, .. } => {
                let (name, period) = (name.clone(), period(scheduled));
                What::Begin(pb::BeginSnapshot { name, period, created })
            }
            Self::Complete { id, .. } => What::Complete(id),
            Self::Abort { .. } => What::Abort(true),
            Self::Delete { id } => What::Delete(id),
            Self::Revert { id, revision, .. } => What::Revert(pb::Revert { id, revision }),
            Self::Schedule(x) => What::Schedule(schedule(x)),
        };
        let session = self.session().unwrap_or_default().0;
        pb::SnapshotCommand { volume: volume.0, session, what: Some(what) }
    }

    pub(crate) fn from_message(x: pb::SnapshotCommand) -> Option<(Volume, Self)> {
        let session = Fence(x.session);
        let command = match x.what? {
            What::Begin(pb::BeginSnapshot { name, period, created }) => {
                Self::Begin { session, name, period: from_period(period)?, created }
            }
            What::Complete(id) => Self::Complete { session, id },
            What::Abort(_) => Self::Abort { session },
            What::Delete(id) => Self::Delete { id },
            What::Revert(pb::Revert { id, revision }) => Self::Revert { session, id, revision },
            What::Schedule(x) => Self::Schedule(from_schedule(x)),
        };
        Some((Volume(x.volume), command))
    }
}
