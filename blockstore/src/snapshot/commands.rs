//! The changes of the catalog. Each can be repeated, because a client retries after a lost reply.

use super::{
    Catalog, History, Period, Schedule, Series, Snapshot, VolumeCommand,
    published::is_published_name,
};
use crate::{
    disk::Fence,
    ids::{Target, Volume},
};

/// Limit on the snapshots of one volume. Every block server keeps the catalog in memory.
pub const MAX_SNAPSHOTS: usize = 1000;
const MAX_NAME_BYTES: usize = 100;

/// A change of one volume or its snapshots.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Command {
    /// Ends the current epoch, and adds an incomplete snapshot in place of any other.
    Begin {
        /// The session that takes the snapshot.
        session: Fence,
        /// See [`check_name`] and [`published_name`](super::published_name).
        name: String,
        /// Set for a scheduled snapshot, which must be due.
        period: Option<Period>,
        /// Seconds since 1970. The leader replaces the value with its own time.
        created: i64,
    },
    /// Completes the session's snapshot, and deletes the scheduled ones that have expired.
    Complete {
        /// The session of [`Command::Begin`].
        session: Fence,
        /// The snapshot.
        id: u32,
    },
    /// Deletes the session's incomplete snapshot.
    Abort {
        /// The session of [`Command::Begin`].
        session: Fence,
    },
    /// Deletes a snapshot.
    Delete {
        /// The snapshot.
        id: u32,
    },
    /// Replaces the current content with that of a snapshot. A session can revert only once.
    Revert {
        /// The session that has stopped all users of the volume.
        session: Fence,
        /// The snapshot.
        id: u32,
        /// The catalog's revision, so that a delayed command has no effect.
        revision: u32,
    },
    /// Sets the schedule, and keeps its quarter-hourly part.
    Schedule(Schedule),
    /// Creates or deletes a named volume.
    Volume(VolumeCommand),
    /// As [`Command::Begin`], for a snapshot of [`Series::QuarterHourly`].
    BeginQuarterHourly {
        /// The session that takes the snapshot.
        session: Fence,
        /// See [`check_name`].
        name: String,
        /// Seconds since 1970. The leader replaces the value with its own time.
        created: i64,
    },
    /// Sets the schedule, and the number of quarter-hourly snapshots to keep.
    ScheduleWithQuarterHourly(Schedule, u32),
    /// As [`Command::Begin`], for a snapshot that `plumeria undelete` takes before it changes files.
    BeginUndo {
        /// The session that takes the snapshot.
        session: Fence,
        /// See [`check_name`].
        name: String,
        /// Seconds since 1970. The leader replaces the value with its own time.
        created: i64,
    },
    /// Sets how many snapshots of [`Command::BeginUndo`] the volume may have.
    LimitUndo(u32),
}

impl Command {
    /// The command that begins a snapshot, which is a scheduled one if it has a `series`.
    #[must_use]
    pub fn begin(session: Fence, name: &str, series: Option<Series>) -> Self {
        let (name, created) = (name.to_owned(), 0);
        match series {
            Some(Series::QuarterHourly) => Self::BeginQuarterHourly { session, name, created },
            _ => Self::Begin { session, name, period: series.and_then(Series::period), created },
        }
    }

    /// The series of the snapshot that the command begins.
    fn series(&self) -> Option<Series> {
        match self {
            Self::Begin { period, .. } => period.map(Series::of),
            Self::BeginQuarterHourly { .. } => Some(Series::QuarterHourly),
            _ => None,
        }
    }

    /// The session that sends the command, if it needs one.
    pub(crate) const fn session(&self) -> Option<Fence> {
        match self {
            Self::Begin { session, .. }
            | Self::BeginQuarterHourly { session, .. }
            | Self::BeginUndo { session, .. }
            | Self::Complete { session, .. }
            | Self::Abort { session }
            | Self::Revert { session, .. }
            | Self::Volume(VolumeCommand::Delete { session, .. }) => Some(*session),
            Self::Delete { .. }
            | Self::Schedule(_)
            | Self::ScheduleWithQuarterHourly(..)
            | Self::LimitUndo(_)
            | Self::Volume(_) => None,
        }
    }
}

/// Checks that `name` can name a snapshot.
///
/// # Errors
/// The rule that the name breaks.
pub fn check_name(name: &str) -> Result<(), String> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._:+-".contains(c);
    let starts_well = name.starts_with(|c: char| c.is_ascii_alphanumeric());
    if starts_well && name.len() <= MAX_NAME_BYTES && name.chars().all(is_allowed) {
        return Ok(());
    }
    Err(format!(
        "a snapshot's name has up to {MAX_NAME_BYTES} ASCII letters, digits and the characters \
         ._:+-, and starts with a letter or a digit"
    ))
}

impl Catalog {
    /// Applies a command, and returns whether anything changed.
    pub(crate) fn apply(&mut self, volume: Volume, command: &Command) -> Result<bool, String> {
        let id = self.revision.checked_add(1).ok_or("the catalog has no revision left")?;
        let has_changed = match command {
            _ if volume > Volume::MAX_WITH_SNAPSHOTS
                && !matches!(volume.target(), Target::Branch(_)) =>
            {
                let number = volume.0;
                return Err(format!(
                    "volume {number} cannot have snapshots: its number is too high"
                ));
            }
            Command::Volume(command) => self.change_volumes(volume, command, id)?,
            _ => self.change_history(volume, command, id)?,
        };
        if has_changed {
            self.revision = id;
        }
        Ok(has_changed)
    }

    fn change_history(
        &mut self,
        volume: Volume,
        command: &Command,
        id: u32,
    ) -> Result<bool, String> {
        self.view(volume).map_err(|_| "the volume was deleted")?;
        let before = self.volumes.get(&volume).cloned().unwrap_or_default();
        let mut history = before.clone();
        let mut end = self.reserved_epochs.get(&volume.base()).copied().unwrap_or(0);
        match *command {
            Command::Begin { session, ref name, created, .. }
            | Command::BeginQuarterHourly { session, ref name, created }
            | Command::BeginUndo { session, ref name, created } => {
                let is_retry = |it: &Snapshot| it.session == session && it.name == *name;
                if history.snapshots.iter().any(is_retry) {
                    return Ok(false);
                }
                let series = command.series();
                if series.is_some_and(|series| !self.wants(volume, series, created)) {
                    return Err("the schedule wants no snapshot now".to_owned());
                }
                let is_undo = matches!(command, Command::BeginUndo { .. });
                if is_undo {
                    self.check_undo(volume, created).map_err(|it| it.to_string())?;
                }
                let snapshot = Snapshot {
                    id,
                    name: name.clone(),
                    created,
                    period: series.and_then(Series::period),
                    is_quarter_hourly: series == Some(Series::QuarterHourly),
                    is_undo,
                    is_complete: false,
                    handle: volume.with(Target::Snapshot(id)),
                    session,
                    lineage: before.live.clone(),
                };
                let next_epoch = history.take_epoch(&mut end)?;
                history.add(snapshot, next_epoch)?;
            }
            Command::Complete { session, id } => history.complete(session, id)?,
            Command::Abort { session } => history.abort(session),
            Command::Delete { id } => history.snapshots.retain(|it| it.id != id),
            Command::Revert { session, .. } if history.reverted_by == session => {}
            Command::Revert { revision, .. } if revision != self.revision => {
                return Err("the snapshots have changed meanwhile; try again".to_owned());
            }
            Command::Revert { session, id, .. } => {
                let next_epoch = history.take_epoch(&mut end)?;
                history.revert(session, id, next_epoch)?;
            }
            Command::Schedule(schedule) => history.set_schedule(schedule, before.quarter_hourly)?,
            Command::ScheduleWithQuarterHourly(schedule, kept) => {
                history.set_schedule(schedule, kept)?;
            }
            Command::LimitUndo(limit) => history.undo_limit = Some(limit),
            Command::Volume(_) => {}
        }
        if history == before {
            return Ok(false);
        }
        let remains = |old: &Snapshot| history.snapshots.iter().any(|it| it.id == old.id);
        let needs_scan = |old: &Snapshot| !remains(old) && !before.is_published_ancestor(old);
        let has_removal =
            before.snapshots.iter().any(needs_scan) || history.reverted_by != before.reverted_by;
        self.removals = self.removals.wrapping_add(has_removal.into());
        self.volumes.insert(volume, history);
        self.reserved_epochs.extend((end > 0).then_some((volume.base(), end)));
        Ok(true)
    }

    /// The volumes of which `session` has an incomplete snapshot.
    pub(crate) fn unfinished_by(&self, session: Fence) -> Vec<Volume> {
        let is_unfinished = |it: &Snapshot| it.session == session && !it.is_complete;
        let volumes = self.volumes.iter().filter(|(_, it)| it.snapshots.iter().any(is_unfinished));
        volumes.map(|(volume, _)| *volume).collect()
    }
}

impl History {
    fn add(&mut self, snapshot: Snapshot, next_epoch: u32) -> Result<(), String> {
        if !is_published_name(&snapshot.name) || snapshot.series().is_some() || snapshot.is_undo {
            check_name(&snapshot.name)?;
        }
        self.snapshots.retain(|it| it.is_complete);
        if self.snapshots.iter().any(|it| it.name == snapshot.name) {
            return Err(format!(
                "snapshot {} exists; choose another name, or delete it first",
                snapshot.name
            ));
        }
        let (of_users, published) = self.by_kind();
        let (count, end) = match snapshot.is_published() {
            true => (published.len(), self.snapshots.len()),
            false => (of_users.len(), of_users.len()),
        };
        if count >= MAX_SNAPSHOTS {
            return Err(format!("a volume can have {MAX_SNAPSHOTS} snapshots; delete one first"));
        }
        self.live = self.live.followed_by(next_epoch);
        self.snapshots.insert(end, snapshot);
        Ok(())
    }

    fn complete(&mut self, session: Fence, id: u32) -> Result<(), &'static str> {
        let own = self.snapshots.iter_mut().find(|it| it.id == id && it.session == session);
        let snapshot = own.ok_or("the snapshot was deleted or replaced before it was complete")?;
        if std::mem::replace(&mut snapshot.is_complete, true) {
            return Ok(());
        }
        let Some(series) = snapshot.series() else { return Ok(()) };
        let keep = self.kept(series) as usize;
        let taken = self.snapshots.iter().filter(|it| it.series() == Some(series)).rev();
        let expired: Vec<u32> = taken.skip(keep).filter(|_| keep > 0).map(|it| it.id).collect();
        self.snapshots.retain(|it| !expired.contains(&it.id));
        Ok(())
    }

    fn abort(&mut self, session: Fence) {
        self.snapshots.retain(|it| it.is_complete || it.session != session);
    }

    fn revert(&mut self, session: Fence, id: u32, next_epoch: u32) -> Result<(), &'static str> {
        let snapshot = self.snapshots.iter().find(|it| it.id == id && it.is_complete);
        let lineage = &snapshot.ok_or("the snapshot was deleted")?.lineage;
        (self.live, self.reverted_by) = (lineage.followed_by(next_epoch), session);
        Ok(())
    }

    fn set_schedule(&mut self, schedule: Schedule, quarter_hourly: u32) -> Result<(), String> {
        let total: u64 = Period::ALL.iter().map(|it| u64::from(schedule.keep(*it))).sum();
        // A new snapshot is taken before the oldest one is deleted.
        if total + u64::from(quarter_hourly) >= MAX_SNAPSHOTS as u64 {
            return Err(format!("a schedule must keep fewer than {MAX_SNAPSHOTS} snapshots"));
        }
        (self.schedule, self.quarter_hourly) = (schedule, quarter_hourly);
        Ok(())
    }
}
