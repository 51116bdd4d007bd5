//! Raft as a pure state machine: events go in, effects come out.
//!
//! The protocol follows *In Search of an Understandable Consensus Algorithm* (Ongaro and
//! Ousterhout, 2014; cited as "section") and Ongaro's thesis. A [`Node`] does no I/O, reads no
//! clock and treats commands as opaque. Its *driver* passes in the time and reports completed
//! writes. The same seed and events give the same effects, so a whole group can be simulated and a
//! failure replayed. A *checkpoint* is what the paper and etcd call a snapshot.
//!
//! # Features
//! | Feature | Source | Modules |
//! |---|---|---|
//! | Election with randomized timeouts | section 5.2 | `candidate`, `follower` |
//! | Pre-vote, leader stickiness | thesis 9.6, 4.2.3 | `candidate`, `follower`, `receive` |
//! | Check-quorum | thesis 6.2 | `leader` |
//! | Pipelined replication, fast backup | section 5.3; thesis 10.2.1 | `progress`, `log` |
//! | Commit rule, initial no-op | sections 5.4.2, 8 | `leader` |
//! | Limits on uncommitted and in-memory entries | | `leader`, `checkpoint` |
//! | Batched ReadIndex | thesis 6.4 | `read` |
//! | Lease reads | thesis 6.4.1 | `lease`, `read` |
//! | Follower and learner reads | thesis 6.4 | `follower_read` |
//! | Resumable checkpoint transfer | section 7, figure 13 | `checkpoint*` |
//! | Joint consensus, catch-up, learners | section 6; thesis 4.2, 4.3 | `membership`, `quorum` |
//! | Leadership transfer | thesis 3.10 | `transfer` |
//! | Rebuilding a member that lost its disk | | `rebuild` |
//! | Detecting a member whose state was rolled back | | `rollback` |
//! | Elections with such a member | | `vote_guard` |
//! | A limit on retransmissions | | `resend_budget` |
//! | Persist before send | section 5.2 | `outbox`, `log` |
//! | Message encoding | | [`codec`] |
//!
//! # Invariants
//! The names are from figure 3 of the paper. The `sim` crate checks each one after every step.
//! - *Election safety*: a term has at most one leader. A vote is durable before it is sent.
//! - *Leader append-only*: a leader never changes or removes an entry of its own log.
//! - *Log matching*: logs that agree on an entry's index and term agree up to that entry.
//! - *Leader completeness*: a committed entry is in the log of every later leader. A member counts
//!   for an entry only after syncing it, and an older term's entry never commits by count alone.
//! - *State machine safety*: no two members apply different entries at the same index.
//! - *Linearizable reads*: a read on any member sees every write acknowledged before the read
//!   began. Lease reads also require clocks that stay within [`Config::drift`].
//!
//! # The driver's responsibilities
//! - Client sessions (section 8; thesis 6.3).
//! - Taking and storing checkpoints. A node holds at most one window of chunks.
//! - Setting [`HardState::rebuilding`] when the disk has lost acknowledged state.
//! - Calling [`Node::guard_votes`], and fetching the leader's status for [`Node::check_rollback`].
//! - Admitting only messages from the same cluster. Their contents may be arbitrary.

mod bug;
mod candidate;
mod checkpoint;
mod checkpoint_receiver;
mod checkpoint_sender;
pub mod codec;
mod config;
mod configuration;
mod effect;
mod error;
mod follower;
mod follower_read;
mod ids;
mod leader;
mod lease;
mod log;
mod membership;
mod message;
mod node;
mod outbox;
mod progress;
mod quorum;
mod read;
mod rebuild;
mod receive;
mod resend_budget;
mod rng;
mod rollback;
mod status;
mod transfer;
mod vote_guard;

pub use bug::Bug;
pub use config::Config;
pub use configuration::Configuration;
pub use effect::{Effect, Event, HardState, Persist, Refusal, Stored};
pub use error::Error;
pub use ids::{Index, MemberId, Round, Sequence, Serial, Term, Ticket};
pub use message::{
    Append, AppendReply, Body, Checkpoint, Chunk, Conflict, Entry, Install, InstallReply, Message,
    Outcome, Payload, Position, ReadMode,
};
pub use node::Node;
pub use status::{FollowerStatus, Role, Status};
