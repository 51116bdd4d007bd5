//! Replicates a deterministic state machine with Raft, so that it survives the loss of a minority
//! of a group's nodes.
//!
//! - `host`: [`Host`] drives one [`raft::Node`] and provides proposals, linearizable reads,
//!   checkpoints and membership changes. The groups of a process share a [`Runtime`], with one log
//!   writer and one timer.
//! - `storage`: the log, which needs one sync per batch across all groups, and the checkpoint
//!   files.
//! - `net`: a [`Transport`] carries messages. [`Mesh`] uses one batched gRPC stream per peer, and
//!   [`LocalMesh`] connects nodes within a process.
//! - `client`: [`Client`] finds the leader, numbers calls and retries them.
//!
//! Commands are opaque to this crate.
//!
//! # Guarantees
//! - A *call* in a client session ([`Host::propose_once`]) is applied once, and every retry gets
//!   the first reply, even across leader changes, checkpoints and restarts. Any other command is
//!   applied as often as it is proposed.
//! - No reply or message is sent before the state it depends on is durable.
//! - Members of two adjacent releases interoperate. New features are used once all members support
//!   them ([`Host::version`]).
//! - A torn log tail is erased. After log corruption, checkpoint corruption or a wiped directory, a
//!   node neither votes nor counts until its peers have rebuilt it. A corrupt node without peers
//!   refuses to start. A node whose leader finds that it has lost entries is rebuilt likewise.
//! - After a disaster, [`StoredLog`] and [`NewLog`] restart the groups in a new [`Generation`].
//!   Nodes of an earlier generation cannot affect them.
//! - Checkpoints are written while commands continue, and are transferred in chunks, so neither
//!   side holds one in memory. An interrupted transfer resumes.

pub mod bug;
mod client;
mod config;
mod error;
pub mod fuzz;
mod host;
mod machine;
mod membership;
mod net;
mod session;
mod status;
mod storage;

pub use client::{Client, endpoint::Endpoint};
pub use config::{GroupConfig, GroupId};
pub use error::Error;
pub use host::Host;
pub use host::generation::Generation;
pub use host::offline::{NewLog, Replayed, StoredLog};
pub use host::runtime::Runtime;
pub use machine::{Damaged, Image, StateMachine, UnknownCommand, read_whole};
pub use membership::Change;
pub use net::admin::{GroupReport, NodeReport, StatusClient, fetch_status, send_admin_command};
pub use net::local::{LocalMesh, LocalTransport};
pub use net::mesh::{Mesh, PeersService};
pub use net::rules::rules;
pub use net::transport::{AdminCommand, Inbox, Transport};
pub use raft::{Index, Message, ReadMode, Term};
pub use session::{CallNumber, Caller, ClientId};
pub use status::{Follower, Role, Status};
