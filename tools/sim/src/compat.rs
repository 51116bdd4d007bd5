//! Paths and names that earlier releases exported.

mod methods;

#[doc(hidden)]
pub use crate::faultfs as faulty;
#[doc(hidden)]
pub use crate::linearizability as wgl;
#[doc(hidden)]
pub use crate::targets::blocks::page_workload as pages;
#[doc(hidden)]
pub use crate::targets::locks as lockservice;
#[doc(hidden)]
pub use crate::targets::{cluster, raft, shell};

#[doc(hidden)]
#[deprecated(note = "renamed to `Counters`")]
pub type Tally = crate::Counters;

#[doc(hidden)]
pub mod blockstore {
    pub use crate::targets::blocks::*;

    pub mod real {
        pub use crate::targets::blocks::live_cluster::*;

        #[deprecated(note = "renamed to `HistoryStats`")]
        pub type Judged = HistoryStats;
    }
}

#[doc(hidden)]
pub mod check {
    pub use crate::targets::raft::check::*;

    #[deprecated(note = "renamed to `ReadReply`")]
    pub type Answer = ReadReply;
    #[deprecated(note = "renamed to `LeaderMessage`")]
    pub type Heard = LeaderMessage;
    #[deprecated(note = "renamed to `StepOutput`")]
    pub type Seen = StepOutput;

    #[deprecated(note = "renamed to `has_quorum`")]
    pub fn carried(
        configuration: &::raft::Configuration,
        yes: impl Fn(::raft::MemberId) -> bool,
    ) -> bool {
        has_quorum(configuration, yes)
    }
}

#[doc(hidden)]
pub mod dice {
    #[deprecated(note = "renamed to `Rng`")]
    pub type Dice = crate::runtime::rng::Rng;
}

#[doc(hidden)]
pub mod disk {
    pub use crate::runtime::disk::DiskFault as Mishap;
    pub use crate::runtime::disk::*;
}

#[doc(hidden)]
pub mod executor {
    pub use crate::runtime::executor::*;

    #[deprecated(note = "renamed to `ClockSkew`")]
    pub type Pace = ClockSkew;
}

#[doc(hidden)]
pub mod syncs {
    pub use crate::targets::sync_faults::SyncFault as Strike;
    pub use crate::targets::sync_faults::*;

    #[deprecated(note = "renamed to `SyncFaultRunner`")]
    pub type Struck = SyncFaultRunner;
}
