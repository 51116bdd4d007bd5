//! Extension points of a connection attempt. The binary uses them to publish stats, and the
//! simulator to observe every disk write, revocation and recovery.

use std::sync::Arc;

use async_trait::async_trait;
use blockstore::VirtualDisk;
use fs::{Fs, Recovery};
use lockservice::{Clerk, Holder, Recoverer, SessionId};
use world::Task;

/// Callbacks of a connection attempt, in the order of their calls. The defaults change nothing.
#[async_trait]
pub trait Hooks: Send + Sync {
    /// Called for each new session, including the temporary one that formats a new volume.
    fn session_opened(&self, _clerk: &Arc<Clerk>) {}

    /// Returns the disk that `session` uses in place of `disk`.
    fn wrap_disk(&self, _session: SessionId, disk: Arc<dyn VirtualDisk>) -> Arc<dyn VirtualDisk> {
        disk
    }

    /// Returns the receiver of the session's revocations. `fs` has not been started yet.
    fn wrap_holder(&self, fs: Arc<Fs>) -> Arc<dyn Holder> {
        fs
    }

    /// Returns the recoverer with which `session` replays the journals of dead sessions.
    fn wrap_recoverer(&self, _session: SessionId, recovery: Arc<Recovery>) -> Arc<dyn Recoverer> {
        recovery
    }

    /// Called once the file system has started. A returned task is aborted when the connection is
    /// closed, abandoned or detached.
    async fn connected(
        &self,
        _clerk: &Arc<Clerk>,
        _disk: &Arc<dyn VirtualDisk>,
        _fs: &Arc<Fs>,
    ) -> Option<Task> {
        None
    }

    /// Called after each check of the snapshot schedule, with the reason if a snapshot has failed.
    fn schedule_checked(&self, _failure: Option<&str>) {}
}

/// Keeps the blocks of disks that never change.
#[async_trait]
pub trait SnapshotCache: Send + Sync {
    /// Returns the disk to read in place of `source`. `identity` is a file name, and no other bytes
    /// ever have it.
    async fn wrap(&self, identity: String, source: Arc<dyn VirtualDisk>) -> Arc<dyn VirtualDisk>;
}

/// The default [`Hooks`].
#[derive(Clone, Copy, Debug)]
pub struct NoHooks;

impl Hooks for NoHooks {}
