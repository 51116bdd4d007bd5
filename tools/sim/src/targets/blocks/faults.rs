//! The block store's fault kinds, their selection per schedule, and their counters.
//!
//! A fault is counted when it has an effect, such as a dropped message, and not when it is enabled.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;

use crate::runtime::rng::Rng;

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// A message is lost.
    Loss,
    /// A message arrives very late.
    Delay,
    /// A message arrives twice.
    Duplicate,
    /// Two servers, or a client and a server, cannot reach each other.
    Partition,
    /// A link drops messages in one direction only.
    OneWay,
    /// A server cannot reach the volume map.
    MapPartition,
    /// The map gets a new leader, and the old one may keep acting for a while.
    NewLeader,
    /// A coordinator crashes, usually the map's leader.
    CoordinatorCrash,
    /// A coordinator is paused.
    CoordinatorPause,
    /// A server process crashes; its disk keeps all written data.
    Crash,
    /// Two server processes crash at once.
    DoubleCrash,
    /// A server shuts down cleanly and restarts.
    CleanStop,
    /// A server loses power.
    PowerLoss,
    /// A server loses power during a write or sync.
    PowerCut,
    /// All servers lose power at once.
    PowerLossOfAll,
    /// Unsynced sectors are lost. This is a side effect of power losses.
    LostWrites,
    /// Only some unsynced sectors are lost. This is a side effect of power losses.
    TornWrites,
    /// A server is paused while its clock keeps running.
    Pause,
    /// A server's disk is slow.
    SlowDisk,
    /// A sync fails.
    FailedSync,
    /// A disk is full for a while.
    FullDisk,
    /// A stored bit flips.
    BitRot,
    /// A write goes to the wrong location.
    Misdirected,
    /// Servers are added, drained and removed, or the replica count changes.
    Operator,
    /// Every group is split in two.
    Split,
    /// The clocks run at different speeds. Counted once per schedule.
    Drift,
}

impl Fault {
    /// Every fault kind.
    pub const ALL: [Self; 26] = [
        Self::Loss,
        Self::Delay,
        Self::Duplicate,
        Self::Partition,
        Self::OneWay,
        Self::MapPartition,
        Self::NewLeader,
        Self::CoordinatorCrash,
        Self::CoordinatorPause,
        Self::Crash,
        Self::DoubleCrash,
        Self::CleanStop,
        Self::PowerLoss,
        Self::PowerCut,
        Self::PowerLossOfAll,
        Self::LostWrites,
        Self::TornWrites,
        Self::Pause,
        Self::SlowDisk,
        Self::FailedSync,
        Self::FullDisk,
        Self::BitRot,
        Self::Misdirected,
        Self::Operator,
        Self::Split,
        Self::Drift,
    ];

    /// Returns the name used in reports and by `--without`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Loss => "loss",
            Self::Delay => "delay",
            Self::Duplicate => "duplicate",
            Self::Partition => "partition",
            Self::OneWay => "one-way partition",
            Self::MapPartition => "partition from the map",
            Self::NewLeader => "new leader of the map",
            Self::CoordinatorCrash => "coordinator crash",
            Self::CoordinatorPause => "coordinator pause",
            Self::Crash => "crash",
            Self::DoubleCrash => "crash of two",
            Self::CleanStop => "clean stop",
            Self::PowerLoss => "power loss",
            Self::PowerCut => "power cut in an operation",
            Self::PowerLossOfAll => "power loss of all",
            Self::LostWrites => "lost writes",
            Self::TornWrites => "torn writes",
            Self::Pause => "pause",
            Self::SlowDisk => "slow disk",
            Self::FailedSync => "failed sync",
            Self::FullDisk => "full disk",
            Self::BitRot => "bit rot",
            Self::Misdirected => "misdirected write",
            Self::Operator => "servers come and go",
            Self::Split => "groups are split",
            Self::Drift => "clock drift",
        }
    }

    /// Returns whether the fault can cost a server its memory or its lease.
    pub(crate) fn is_risky(self) -> bool {
        !matches!(
            self,
            Self::Duplicate
                | Self::SlowDisk
                | Self::BitRot
                | Self::Misdirected
                | Self::NewLeader
                | Self::Split
        )
    }
}

/// The kinds that a schedule injects directly.
const INJECTABLE: [Fault; 23] = [
    Fault::Loss,
    Fault::Delay,
    Fault::Duplicate,
    Fault::Partition,
    Fault::OneWay,
    Fault::MapPartition,
    Fault::NewLeader,
    Fault::CoordinatorCrash,
    Fault::CoordinatorPause,
    Fault::Crash,
    Fault::DoubleCrash,
    Fault::CleanStop,
    Fault::PowerLoss,
    Fault::PowerCut,
    Fault::PowerLossOfAll,
    Fault::Pause,
    Fault::SlowDisk,
    Fault::FailedSync,
    Fault::FullDisk,
    Fault::BitRot,
    Fault::Misdirected,
    Fault::Operator,
    Fault::Split,
];

/// Selects the fault kinds of a schedule. If `lossy`, all servers may lose power at once, and with
/// it unflushed writes.
pub(crate) fn choose(rng: &mut Rng, lossy: bool) -> Vec<Fault> {
    let wanted = |fault: &Fault| match fault {
        Fault::PowerLossOfAll => lossy,
        _ => rng.chance(40),
    };
    let mut chosen: Vec<Fault> = INJECTABLE.into_iter().filter(wanted).collect();
    for fault in [Fault::Crash, Fault::PowerLoss, Fault::Pause] {
        if chosen.len() < 6 && !chosen.contains(&fault) {
            chosen.push(fault);
        }
    }
    chosen
}

/// How often each fault kind took effect. Clones share the counters.
#[derive(Clone, Debug, Default)]
pub(crate) struct FaultCounts(Arc<Mutex<BTreeMap<Fault, u64>>>);

impl FaultCounts {
    pub(crate) fn add(&self, fault: Fault) {
        *self.0.lock().entry(fault).or_default() += 1;
    }

    /// Returns whether `fault` took effect.
    pub(crate) fn has(&self, fault: Fault) -> bool {
        self.0.lock().contains_key(&fault)
    }

    /// Returns the number of kinds that took effect.
    pub(crate) fn kinds(&self) -> usize {
        self.0.lock().len()
    }

    pub(crate) fn named(&self) -> BTreeMap<&'static str, u64> {
        self.0.lock().iter().map(|(fault, n)| (fault.name(), *n)).collect()
    }
}
