//! Raft's fault kinds, their selection per schedule, and their counters.
//!
//! A fault is counted when it has an effect, such as a dropped message, and not when it is enabled.

use std::collections::BTreeMap;

use crate::runtime::rng::Rng;

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// A message is lost.
    Loss,
    /// A message arrives twice.
    Duplicate,
    /// A message arrives very late.
    Delay,
    /// All messages on a link are delayed by the same amount for a while.
    Lag,
    /// A message overtakes an earlier one. This results from random latency.
    Reorder,
    /// The group is split into two parts that cannot reach each other.
    Partition,
    /// A link drops messages in one direction only.
    OneWay,
    /// A link repeatedly fails and recovers.
    Flap,
    /// A member crashes and restarts later.
    Crash,
    /// A crash loses unsynced writes. This is a side effect of crashes.
    LostWrites,
    /// All members crash at once.
    PowerLoss,
    /// A member is paused while its clock keeps running.
    Pause,
    /// A sync is slow.
    SlowDisk,
    /// A checkpoint chunk is corrupted as it is written.
    SpoiledChunk,
    /// A member restarts with a wiped disk and knows that it lost its state. Schedules with this
    /// fault also restore members from images, which they do not know.
    EmptyDisk,
    /// The members' clocks run at different speeds. Counted once per schedule.
    Drift,
}

impl Fault {
    /// Every fault kind.
    pub const ALL: [Self; 16] = [
        Self::Loss,
        Self::Duplicate,
        Self::Delay,
        Self::Lag,
        Self::Reorder,
        Self::Partition,
        Self::OneWay,
        Self::Flap,
        Self::Crash,
        Self::LostWrites,
        Self::PowerLoss,
        Self::Pause,
        Self::SlowDisk,
        Self::SpoiledChunk,
        Self::EmptyDisk,
        Self::Drift,
    ];

    /// The kinds that a schedule injects directly.
    const INJECTABLE: [Self; 13] = [
        Self::Loss,
        Self::Duplicate,
        Self::Delay,
        Self::Lag,
        Self::Partition,
        Self::OneWay,
        Self::Flap,
        Self::Crash,
        Self::PowerLoss,
        Self::Pause,
        Self::SlowDisk,
        Self::SpoiledChunk,
        Self::EmptyDisk,
    ];

    /// Returns the name used in reports and by `--without`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Loss => "loss",
            Self::Duplicate => "duplicate",
            Self::Delay => "delay",
            Self::Lag => "lag",
            Self::Reorder => "reorder",
            Self::Partition => "partition",
            Self::OneWay => "one-way partition",
            Self::Flap => "flapping link",
            Self::Crash => "crash",
            Self::LostWrites => "lost writes",
            Self::PowerLoss => "power loss",
            Self::Pause => "pause",
            Self::SlowDisk => "slow disk",
            Self::SpoiledChunk => "spoiled chunk",
            Self::EmptyDisk => "emptied disk",
            Self::Drift => "clock drift",
        }
    }
}

/// How often each fault kind took effect.
#[derive(Debug, Default)]
pub(crate) struct FaultCounts(BTreeMap<Fault, u64>);

impl FaultCounts {
    pub(crate) fn add(&mut self, fault: Fault) {
        *self.0.entry(fault).or_default() += 1;
    }

    /// Returns the number of kinds that took effect, except reordering, which always occurs.
    pub(crate) fn kinds(&self) -> usize {
        self.0.keys().filter(|f| **f != Fault::Reorder).count()
    }

    pub(crate) fn named(&self) -> BTreeMap<&'static str, u64> {
        self.0.iter().map(|(f, n)| (f.name(), *n)).collect()
    }
}

/// Selects the fault kinds of a schedule. A single member has no network faults. A disk is wiped
/// only in a group of at least three voters whose membership is fixed.
pub(crate) fn choose(rng: &mut Rng, voters: usize, reconfigures: bool) -> Vec<Fault> {
    let local_faults = [Fault::Crash, Fault::PowerLoss, Fault::Pause, Fault::SlowDisk];
    if voters == 1 && !reconfigures {
        return local_faults.to_vec();
    }
    let may_wipe = voters >= 3 && !reconfigures;
    loop {
        let wanted = |fault: &Fault| {
            let selected = rng.chance(50) && (*fault != Fault::EmptyDisk || may_wipe);
            // A group that starts with one member may stay that way for a long time.
            selected || (voters == 1 && local_faults.contains(fault))
        };
        let fault_kinds: Vec<Fault> = Fault::INJECTABLE.into_iter().filter(wanted).collect();
        // These faults seldom have an effect.
        let rare = [Fault::SpoiledChunk, Fault::EmptyDisk];
        if fault_kinds.iter().filter(|fault| !rare.contains(fault)).count() >= 4 {
            return fault_kinds;
        }
    }
}
