//! Deprecated aliases for names that earlier releases exported.

mod methods;

#[doc(hidden)]
pub mod local {
    pub use crate::testing::LocalLocks;
}

pub(crate) mod advisory {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `LockRequest`")]
    pub type Claim = crate::advisory::LockRequest;
    #[doc(hidden)]
    pub use crate::advisory::LockOutcome as Claimed;
    #[doc(hidden)]
    pub use crate::advisory::LockOwner as Claimant;
    #[doc(hidden)]
    #[deprecated(note = "renamed to `Conflict`")]
    pub type InTheWay = crate::advisory::Conflict;
    #[doc(hidden)]
    #[deprecated(note = "renamed to `AdvisoryLockRow`")]
    pub type ClaimRow = crate::advisory::AdvisoryLockRow;
    #[doc(hidden)]
    #[deprecated(note = "renamed to `ByteRange`")]
    pub type Stretch = crate::advisory::ByteRange;
    #[doc(hidden)]
    pub use crate::advisory::WaitMode as Patience;
    #[doc(hidden)]
    #[deprecated(note = "renamed to `FileLocks`")]
    pub type Holdings<W> = crate::advisory::FileLocks<W>;
}

pub(crate) mod message {
    #[doc(hidden)]
    pub use crate::message::LockOp as Ask;
    #[doc(hidden)]
    #[deprecated(note = "renamed to `LocksToRecover`")]
    pub type Estate = crate::message::LocksToRecover;
    #[doc(hidden)]
    #[deprecated(note = "renamed to `SessionUpdate`")]
    pub type News = crate::message::SessionUpdate;
    #[doc(hidden)]
    #[deprecated(note = "renamed to `GroupPart`")]
    pub type Part = crate::message::GroupPart;
    #[doc(hidden)]
    #[deprecated(note = "renamed to `ShardView`")]
    pub type View = crate::message::ShardView;
}

pub(crate) mod registry {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `WatchBatch`")]
    pub type Tidings = crate::registry::WatchBatch;
    #[doc(hidden)]
    #[deprecated(note = "renamed to `WatchBatches`")]
    pub type TidingsStream = crate::registry::WatchBatches;
    #[doc(hidden)]
    pub use crate::registry::ChangeKind as Happened;
    #[doc(hidden)]
    #[deprecated(note = "renamed to `CreateOptions`")]
    pub type Make = crate::registry::CreateOptions;
    #[doc(hidden)]
    #[deprecated(note = "renamed to `Query`")]
    pub type Question = crate::registry::Query;
    #[doc(hidden)]
    pub use crate::registry::QueryKind as What;
    #[doc(hidden)]
    #[deprecated(note = "renamed to `QueryResults`")]
    pub type Answers = crate::registry::QueryResults;
    #[doc(hidden)]
    #[deprecated(note = "renamed to `OpResults`")]
    pub type Changed = crate::registry::OpResults;
    #[doc(hidden)]
    #[deprecated(note = "renamed to `OpOutput`")]
    pub type Done = crate::registry::OpOutput;
    #[doc(hidden)]
    #[deprecated(note = "renamed to `WatchSpec`")]
    pub type Watching = crate::registry::WatchSpec;
    #[doc(hidden)]
    pub use crate::registry::NodeError as Refusal;
}

pub(crate) mod recipes {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `QueueEntry`")]
    pub type Place = crate::registry::recipes::QueueEntry;
}

pub(crate) mod clerk {
    #[doc(hidden)]
    pub use crate::clerk::NoopHolder as Nothing;
    #[doc(hidden)]
    #[deprecated(note = "renamed to `usable_lease`")]
    #[must_use]
    pub fn usable(lease: std::time::Duration) -> std::time::Duration {
        crate::clerk::usable_lease(lease)
    }
}

pub(crate) mod machine {
    #[doc(hidden)]
    pub use crate::clerk::machine::AcquireStatus as Want;
    #[doc(hidden)]
    pub use crate::clerk::machine::Completion as Answer;
}

pub(crate) mod engine {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `InMemory`")]
    pub type Direct = crate::engine::InMemory;
}

pub(crate) mod table {
    #[doc(hidden)]
    pub use crate::table::CorruptCheckpoint as Damaged;
    #[doc(hidden)]
    pub use crate::table::InvariantViolation as Broken;
}
