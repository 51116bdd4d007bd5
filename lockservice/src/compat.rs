//! Deprecated aliases for names that release 0.1.0 exported.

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
    pub use crate::advisory::LockOwner as Claimant;
    #[doc(hidden)]
    #[deprecated(note = "renamed to `LockOutcome`")]
    pub type Claimed = crate::advisory::LockOutcome;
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
    #[deprecated(note = "renamed to `WaitMode`")]
    pub type Patience = crate::advisory::WaitMode;
    #[doc(hidden)]
    #[deprecated(note = "renamed to `FileLocks`")]
    pub type Holdings<W> = crate::advisory::FileLocks<W>;
}

pub(crate) mod message {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `LockOp`")]
    pub type Ask = crate::message::LockOp;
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
    #[deprecated(note = "renamed to `ChangeKind`")]
    pub type Happened = crate::registry::ChangeKind;
    #[doc(hidden)]
    #[deprecated(note = "renamed to `CreateOptions`")]
    pub type Make = crate::registry::CreateOptions;
    #[doc(hidden)]
    #[deprecated(note = "renamed to `Query`")]
    pub type Question = crate::registry::Query;
    #[doc(hidden)]
    #[deprecated(note = "renamed to `QueryKind`")]
    pub type What = crate::registry::QueryKind;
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
    #[deprecated(note = "renamed to `NodeError`")]
    pub type Refusal = crate::registry::NodeError;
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
    #[deprecated(note = "renamed to `AcquireStatus`")]
    pub type Want = crate::clerk::machine::AcquireStatus;
    #[doc(hidden)]
    #[deprecated(note = "renamed to `Completion`")]
    pub type Answer = crate::clerk::machine::Completion;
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
