//! The lock service: sessions, leases, reader/writer locks on ranges of names, advisory file
//! locks, and the registry.
//!
//! Lock names are opaque to this crate. A client supplies a [`Holder`], which flushes its state
//! when a lock is revoked, and a [`Recoverer`], which fences a dead session and replays its
//! journal.
//!
//! | Module | Role |
//! |---|---|
//! | `protocol` | Shared types, messages, gRPC transport and leader discovery; re-exported here |
//! | [`registry`] | A ZooKeeper-style tree of versioned nodes, its client, and recipes |
//! | [`table`] | The replicated state machine: sessions, grants, waiters and lock groups |
//! | [`server`] | Leases, event streams and lock group moves, on a coordinator |
//! | [`clerk`] | The client: caches grants, handles revocations and renews the lease |
//! | [`testing`] | An in-process service for tests |
//!
//! Each module imports only from those listed before it.

pub mod bug;
pub mod clerk;
pub mod fuzz;
mod protocol;
pub mod registry;
pub mod server;
pub mod table;
pub mod testing;

pub use clerk::{
    Clerk,
    api::{Holder, Locks, Pin, RecoverError, Recoverer},
};
pub use protocol::{
    access::{VolumeNames, rules},
    advisory,
    error::Error,
    group::{LockGroup, MoveId, Shard},
    message,
    name::{Grant, Held, Mode, Name, SessionId, Span},
    namespace::Namespace,
    profile::{Profile, Purpose, SessionVolume},
    relay,
    remote::{self, Remote, adapter},
    router::{Member, Router},
    service::{self, Service},
    shards,
    transfer::{Transfer, Transferred},
};
pub use protocol::{
    forfeiture::{Forfeited, Resume},
    report_cache::ReportCache,
    service::Reports,
};
pub use registry::Registry;
pub use server::{Server, engine};
pub use table::Table;
