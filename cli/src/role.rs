//! Assembles each role from the library crates. `plumeria dev` runs all roles in one process, and
//! the role commands run one each. A client uses the same interface for a service in its own
//! process (function calls) and a remote one (RPC).

mod admin;
mod block;
mod client_report;
mod connection;
mod coordinator;
mod coordinator_peers;
mod coordinator_report;
pub(crate) mod disk;
mod embedded;
mod endpoint;
mod enrollment;
pub(crate) mod exit_watcher;
mod generation;
mod membership;
mod mounted;
mod observer;
mod publisher;
mod raft_admin;
mod raft_groups;
mod reader;
mod redundancy;
mod reporting;
mod rows;
mod snapshot_mount;
mod task_user;
mod watchdog;
mod worker;
mod workers;
mod writer_lock;

pub(crate) use admin::{
    add_block_server, change, coordinators, current_client, map_view, remove_block_server, servers,
    sessions,
};
pub(crate) use block::BlockServer;
pub(crate) use connection::{ClientIdentity, tool_connector};
pub(crate) use coordinator::{Coordinator, lock_dir, map_config};
pub(crate) use embedded::Embedded;
pub(crate) use endpoint::Endpoint;
pub(crate) use enrollment::catalog;
pub(crate) use generation::UNFINISHED_RECOVERY;

pub(crate) use membership::Registration;
pub(crate) use mounted::Mounted;
pub(crate) use observer::{Contents, LEADER_TIMEOUT, Observation, Observer, session};
pub(crate) use raft_admin::{Group, RaftAdmin, remove_coordinator};
pub(crate) use raft_groups::{LOCKS, MAP, group_of, groups};
pub(crate) use reader::read_volume;
pub(crate) use redundancy::count_incomplete;
pub(crate) use reporting::{Endpoints, VERSION, wall_seconds};
pub(crate) use rows::{CoordinatorRow, ServerRow, SessionRow};
pub(crate) use snapshot_mount::{serve_snapshot, snapshot_reporter};

pub(crate) use worker::Worker;
pub(crate) use workers::{KnownWorker, known_workers_of, worker_addresses};
pub(crate) use writer_lock::{LOCK_RAW_WRITER, WriterLock};
