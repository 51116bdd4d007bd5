//! The `replica` room: hosts a deterministic state machine on every node of a group, so that it
//! survives the loss of a minority of them.
//!
//! [`Host`] drives one [`raft::Node`]: proposals, linearizable reads, checkpoints, restart, changes
//! of the group. Messages travel by a [`Transport`]: [`Mesh`] between processes, [`LocalMesh`]
//! between nodes of one process.
//!
//! The groups of a process share a [`Runtime`]: one log on disk with one writer thread and one sync
//! per batch, whichever groups it is of; one timer, on whose grid all leaders beat at the same
//! moments; and, by the mesh, one stream to each peer, on which what waits together travels together.
//!
//! It does not know what the commands mean: no lock, no block, no file.
//!
//! # What it promises
//! - A command that is proposed twice is applied twice, unless it is a *call* of a client session:
//!   that is applied once and every try gets the first reply ([`Host::propose_once`]), also after a
//!   change of leader, a checkpoint and a restart. [`Client`] is the side that finds the leader,
//!   numbers calls and tries again.
//! - Nothing is answered, and no message leaves that depends on it, before it is on the disk.
//! - Members of two neighbouring releases work together; what only the newer one knows is used when all are of it
//!   ([`Host::version`]).
//! - A torn end of the log is cut. A damaged middle, a damaged checkpoint or an emptied directory
//!   make a node that neither votes nor counts until the others have brought it up to date; alone in
//!   its group it refuses to start.
//! - A checkpoint is written while commands go on, and travels in pieces: neither side holds it in
//!   memory. A transfer that broke goes on where it stopped.

pub mod bug;
mod client;
mod compat;
mod config;
mod error;
mod host;
mod machine;
mod membership;
mod net;
mod session;
mod status;
mod storage;

pub use client::{Client, Endpoint};
pub use config::{GroupConfig, GroupId};
pub use error::Error;
pub use host::Host;
pub use host::runtime::Runtime;
pub use machine::{Damaged, Image, StateMachine, read_whole};
pub use membership::Change;
pub use net::admin::{GroupReport, fetch_status, send_admin_command};
pub use net::local::{LocalMesh, LocalTransport};
pub use net::mesh::{Mesh, PeersService};
pub use net::transport::{AdminCommand, Inbox, Transport};
pub use raft::{Index, Message, ReadMode, Term};
pub use session::{CallNumber, Caller, ClientId};
pub use status::{Follower, Role, Status};

#[doc(hidden)]
pub use compat::*;
