//! The client side of a cluster.
//!
//! [`Client::open`] connects to a cluster, and offers its files with an interface like that of
//! [`std::fs`]. Most programs need nothing else.
//!
//! Below that, [`config`] reads the configuration, [`tls`] applies its credentials, and [`remote`]
//! builds handles to the services, which follow the [`coordinators`].
//!
//! A [`Connector`] opens a lock-service session, opens the virtual disk under that session's fence,
//! formats the volume if it is new, and starts a file system on both. The result is a
//! [`Connection`]. [`keep_connected`] replaces the connection of a mount that has lost its lease.
//! A [`SnapshotSession`] takes a snapshot or reverts to one. A [`ReadReplica`] follows the snapshots
//! that [`run_publisher`] takes. A backup reads the [`Changes`] between two snapshots, and a [`restore`]
//! writes them to another volume. A connector works on the main volume
//! unless it is [given another](Connector::on_volume).
//!
//! From the connector down, all I/O and time go through [`world`], and the kernel is behind the [`Frontend`] trait, so the
//! simulator runs the same code as the `plumeria` binary.

mod access;
mod change_watch;
mod changes;
mod cluster;
pub mod config;
mod connect;
mod coordinator_queries;
pub mod coordinators;
mod current_state;
pub mod diagnose;
mod error;
pub mod failure;
mod fences;
mod files;
mod follow;
mod handover;
mod history;
mod hooks;
pub mod identity;
mod inherited_rights;
mod journals;
pub mod mount_table;
mod outage;
mod own_rights;
mod publication_rate;
mod publisher;
mod reconnect;
mod recoverer;
pub mod remote;
mod replica_reports;
pub mod restore;
mod restore_mark;
mod schedule;
mod snapshot_names;
mod snapshot_source;
mod snapshots;
mod status;
mod sweeper;
mod take_snapshot;
mod text;
pub mod tls;
mod undo_snapshot;
pub mod units;
mod volume;
mod volume_ref;
mod volumes;

pub use access::{LOCK_RAW_WRITER, READ_ONLY_LOCKS, recovering_node};
pub use changes::Changes;
pub use cluster::{Cluster, LockServiceFactory, open_volume};
pub use config::syntax::plain_toml;
pub use connect::{Config, Connection, Connector};
pub use coordinator_queries::{catalog, current_client};
pub use coordinators::members_file::move_stored_coordinators;
pub use current_state::CurrentState;
pub use error::Error;
pub use fences::fence_watermark;
pub use files::{Client, ClientOptions, DirEntry, File, Metadata, OpenOptions};
pub use follow::ReadReplica;
pub use fs::permissions::User;
pub use handover::{Handover, Outgoing};
pub use history::History;
pub use hooks::SnapshotCache;
pub use hooks::{Hooks, NoHooks};
pub use journals::{ActiveJournal, guard_journals};
pub use outage::OutagePolicy;
pub use publisher::run_publisher;
pub use reconnect::{Frontend, keep_connected};
pub use recoverer::run_recoverer;
pub use schedule::{DueSnapshots, run_schedule, take_due_snapshots};
pub use snapshot_names::{format_time, is_restore_snapshot, unused_name};
pub use snapshots::SnapshotSession;
pub use status::abort_if_suspended;
pub use sweeper::run_orphan_sweeper;
pub use take_snapshot::find as find_snapshot;
pub use take_snapshot::require_room_for_snapshot;
pub use text::read_text;
pub use volume_ref::VolumeRef;
