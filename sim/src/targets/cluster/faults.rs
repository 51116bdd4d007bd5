//! The kinds of faults of a schedule of a whole cluster. Those of the network and of single disks count when they did
//! something; the others when they are let loose.

use super::Scope;
use crate::runtime::rng::Dice;

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// A client is killed.
    ClientCrash,
    /// All clients are killed at once.
    AllClientsCrash,
    /// A client does nothing for a while, perhaps for longer than its lease.
    ClientPause,
    /// A client and the coordinators do not hear each other, or one does not hear the other.
    ClientFromCoordinators,
    /// A client and a block server do not.
    ClientFromServer,
    /// A block server's process dies.
    ServerCrash,
    /// A block server loses power.
    ServerPower,
    /// A block server does nothing for a while.
    ServerPause,
    /// A block server loses power in the middle of a write or sync of its disk.
    ServerPowerCut,
    /// A block server and the volume map do not hear each other.
    ServerFromMap,
    /// Two block servers do not hear each other.
    ServersApart,
    /// All block servers lose power.
    AllServersPower,
    /// Everything loses power.
    AllPower,
    /// A sync of a block server's disk fails, and the server stops.
    FailedSync,
    /// A block server's disk has no space left for a while.
    FullDisk,
    /// A stored bit of a block server flips.
    BitRot,
    /// A write of a block server lands in the wrong place.
    Misdirected,
    /// The volume map has another leader, which knows no leases; the one before may not know it for a while.
    MapLeader,
    /// A coordinator is killed, rather the one that leads.
    CoordinatorCrash,
    /// A coordinator does nothing for a while.
    CoordinatorPause,
    /// Some coordinators do not hear the others.
    CoordinatorsApart,
    /// A coordinator's disk takes long to sync.
    CoordinatorSlowDisk,
    /// What a coordinator is sent of a checkpoint is spoiled on its way to the disk.
    CoordinatorBadDisk,
    /// Messages are lost.
    Loss,
    /// Messages are late.
    Delay,
    /// Messages arrive twice.
    Duplicate,
    /// The clocks run at different speeds. Counts once a schedule.
    Drift,
}

impl Fault {
    /// Every kind.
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

    /// Whether schedules of this scope may have it.
    pub(super) fn is_of(self, scope: Scope) -> bool {
        let of_servers = [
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
        scope == Scope::Cluster || !of_servers.contains(&self)
    }

    /// Whether it takes one block server away, which only one may be at a time.
    pub(super) fn is_of_one_server(self) -> bool {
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

    /// Whether a block server may be away for it, or lose what it had in memory.
    fn parts_servers(self) -> bool {
        let all = [Self::AllServersPower, Self::AllPower, Self::Loss, Self::Delay];
        self.is_of_one_server() || all.contains(&self)
    }

    /// What it is called.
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

/// The kinds that a schedule has: about half of them, and three at least.
///
/// Bits rot on one disk, and only where no other server can be away: what nobody else has a copy of at that time would be
/// lost, and nobody could do anything about it.
pub(super) fn choose(dice: &mut Dice, scope: Scope) -> Vec<Fault> {
    let rots = [Fault::BitRot, Fault::Misdirected];
    let rotten = scope == Scope::Cluster && dice.chance(20);
    let may = |fault: &Fault| {
        fault.is_of(scope) && if rotten { !fault.parts_servers() } else { !rots.contains(fault) }
    };
    let strikes = Fault::ALL.into_iter().filter(|f| *f != Fault::Drift && may(f));
    let mut chosen: Vec<Fault> = strikes.filter(|_| dice.chance(45)).collect();
    let always = if rotten { &rots[..] } else { &[] };
    chosen.extend(always.iter().filter(|rot| !chosen.contains(rot)).collect::<Vec<_>>());
    for fault in
        [Fault::ClientCrash, Fault::ServerCrash, Fault::ClientPause, Fault::CoordinatorCrash]
    {
        if chosen.len() < 5 && !chosen.contains(&fault) && may(&fault) {
            chosen.push(fault);
        }
    }
    chosen
}
