//! The cluster's fault kinds and their selection per schedule.
//!
//! Message faults and single-disk faults are counted when they have an effect, and the others when
//! they are injected.

use super::Scope;
use crate::runtime::rng::Rng;

const CORRUPTIONS: [Fault; 2] = [Fault::BitRot, Fault::Misdirected];

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// A client is killed.
    ClientCrash,
    /// All clients are killed at once.
    AllClientsCrash,
    /// A client is paused, possibly for longer than its lease.
    ClientPause,
    /// A client is partitioned from the coordinators, in one or both directions.
    ClientFromCoordinators,
    /// A client is partitioned from a block server.
    ClientFromServer,
    /// A block server process crashes.
    ServerCrash,
    /// A block server loses power.
    ServerPower,
    /// A block server is paused.
    ServerPause,
    /// A block server loses power during a write or sync.
    ServerPowerCut,
    /// A block server is partitioned from the volume map.
    ServerFromMap,
    /// Two block servers are partitioned from each other.
    ServersApart,
    /// All block servers lose power.
    AllServersPower,
    /// All machines lose power.
    AllPower,
    /// A sync fails on a block server's disk, which stops the server.
    FailedSync,
    /// A block server's disk is full for a while.
    FullDisk,
    /// A bit flips on a block server's disk.
    BitRot,
    /// A block server's write goes to the wrong location.
    Misdirected,
    /// The volume map gets a new leader, which has no lease state. The old one may keep acting for
    /// a while.
    MapLeader,
    /// A coordinator is killed, usually the leader.
    CoordinatorCrash,
    /// A coordinator is paused.
    CoordinatorPause,
    /// Some coordinators are partitioned from the others.
    CoordinatorsApart,
    /// A coordinator's syncs are slow.
    CoordinatorSlowDisk,
    /// A checkpoint chunk that a coordinator receives is corrupted as it is written.
    CoordinatorBadDisk,
    /// Messages are lost.
    Loss,
    /// Messages are delayed.
    Delay,
    /// Messages arrive twice.
    Duplicate,
    /// The clocks run at different speeds. Counted once per schedule.
    Drift,
}

impl Fault {
    /// Every fault kind.
    pub const ALL: [Self; 27] = [
        Self::ClientCrash,
        Self::AllClientsCrash,
        Self::ClientPause,
        Self::ClientFromCoordinators,
        Self::ClientFromServer,
        Self::ServerCrash,
        Self::ServerPower,
        Self::ServerPause,
        Self::ServerPowerCut,
        Self::ServerFromMap,
        Self::ServersApart,
        Self::AllServersPower,
        Self::AllPower,
        Self::FailedSync,
        Self::FullDisk,
        Self::BitRot,
        Self::Misdirected,
        Self::MapLeader,
        Self::CoordinatorCrash,
        Self::CoordinatorPause,
        Self::CoordinatorsApart,
        Self::CoordinatorSlowDisk,
        Self::CoordinatorBadDisk,
        Self::Loss,
        Self::Delay,
        Self::Duplicate,
        Self::Drift,
    ];

    /// Returns whether schedules of `scope` can include this fault.
    pub(super) fn applies_to(self, scope: Scope) -> bool {
        let server_faults = [
            Self::ClientFromServer,
            Self::ServerCrash,
            Self::ServerPower,
            Self::ServerPause,
            Self::ServerPowerCut,
            Self::ServerFromMap,
            Self::ServersApart,
            Self::FailedSync,
            Self::FullDisk,
            Self::BitRot,
            Self::Misdirected,
            Self::MapLeader,
        ];
        scope == Scope::Cluster || !server_faults.contains(&self)
    }

    /// Returns whether the fault takes out one block server. Only one may be out at a time.
    pub(super) fn takes_out_one_server(self) -> bool {
        matches!(
            self,
            Self::ServerCrash
                | Self::ServerPower
                | Self::ServerPause
                | Self::ServerPowerCut
                | Self::ServerFromMap
                | Self::ServersApart
                | Self::FailedSync
        )
    }

    /// Returns whether the fault can make a block server unavailable or lose its memory.
    fn can_take_out_servers(self) -> bool {
        let all = [Self::AllServersPower, Self::AllPower, Self::Loss, Self::Delay];
        self.takes_out_one_server() || all.contains(&self)
    }

    /// Returns whether the fault corrupts stored data.
    pub(super) fn is_corruption(self) -> bool {
        CORRUPTIONS.contains(&self)
    }

    /// Returns the name used in reports and by `--without`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::ClientCrash => "client crash",
            Self::AllClientsCrash => "crash of all clients",
            Self::ClientPause => "client pause",
            Self::ClientFromCoordinators => "client cut off from the coordinators",
            Self::ClientFromServer => "client cut off from a server",
            Self::ServerCrash => "server crash",
            Self::ServerPower => "server power loss",
            Self::ServerPause => "server pause",
            Self::ServerPowerCut => "server power cut in an operation",
            Self::ServerFromMap => "server cut off from the map",
            Self::ServersApart => "servers cut off from each other",
            Self::AllServersPower => "power loss of all servers",
            Self::AllPower => "power loss of everything",
            Self::FailedSync => "failed sync",
            Self::FullDisk => "full disk",
            Self::BitRot => "bit rot",
            Self::Misdirected => "misdirected write",
            Self::MapLeader => "new leader of the map",
            Self::CoordinatorCrash => "coordinator crash",
            Self::CoordinatorPause => "coordinator pause",
            Self::CoordinatorsApart => "coordinators cut off from each other",
            Self::CoordinatorSlowDisk => "slow disk of a coordinator",
            Self::CoordinatorBadDisk => "spoiled checkpoint of a coordinator",
            Self::Loss => "loss",
            Self::Delay => "delay",
            Self::Duplicate => "duplicate",
            Self::Drift => "clock drift",
        }
    }
}

/// Selects about half of the fault kinds for a schedule, and at least three.
///
/// Corruption affects one disk, and only in schedules in which no server can be unavailable.
/// Otherwise it could destroy the only copy of a block.
pub(super) fn choose(rng: &mut Rng, scope: Scope) -> Vec<Fault> {
    let corrupting = scope == Scope::Cluster && rng.chance(20);
    let allowed = |fault: &Fault| {
        fault.applies_to(scope)
            && if corrupting { !fault.can_take_out_servers() } else { !fault.is_corruption() }
    };
    let candidates = Fault::ALL.into_iter().filter(|f| *f != Fault::Drift && allowed(f));
    let mut chosen: Vec<Fault> = candidates.filter(|_| rng.chance(45)).collect();
    let always = if corrupting { &CORRUPTIONS[..] } else { &[] };
    chosen.extend(always.iter().filter(|fault| !chosen.contains(fault)).collect::<Vec<_>>());
    for fault in
        [Fault::ClientCrash, Fault::ServerCrash, Fault::ClientPause, Fault::CoordinatorCrash]
    {
        if chosen.len() < 5 && !chosen.contains(&fault) && allowed(&fault) {
            chosen.push(fault);
        }
    }
    chosen
}
