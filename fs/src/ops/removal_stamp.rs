//! Tells a cache of names whether a directory has only gained entries.

use lockservice::Mode;

use crate::{
    error::Error,
    fs::Fs,
    layout::{geometry::InodeNo, inode::InodeBlock},
    txn::Access,
};

/// While this stays equal, no entry of a directory was removed or replaced.
///
/// A change that is lost with its session takes its stamp with it, and a later change can repeat that
/// stamp. So a caller may keep only a `Fs::locked_removal_stamp`, and only while the session lasts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RemovalStamp {
    generation: u32,
    nanos: i128,
}

impl RemovalStamp {
    fn of(inode: &InodeBlock) -> Option<Self> {
        Some(Self { generation: inode.generation, nanos: inode.removal_stamp()? })
    }
}

/// Snapshots and read replicas change their content without any removal.
fn has_stamp(fs: &Fs, directory: InodeNo) -> bool {
    !directory.is_in_snapshots() && !fs.is_follower()
}

impl Fs {
    /// The current stamp of `directory`, which may come from a loan.
    ///
    /// # Errors
    /// [`Error::Stale`] and the general errors.
    pub async fn removal_stamp(&self, directory: InodeNo) -> Result<Option<RemovalStamp>, Error> {
        if !has_stamp(self, directory) {
            return Ok(None);
        }
        self.driver
            .run_reading(Access::Operation, |tx| Ok(RemovalStamp::of(tx.live(directory)?)))
            .await
    }

    /// The stamp of `directory`, if this mount has the directory cached under its lock.
    #[must_use]
    pub fn locked_removal_stamp(&self, directory: InodeNo) -> Option<RemovalStamp> {
        if !has_stamp(self, directory) {
            return None;
        }
        let state = self.ctx.state.lock();
        let is_locked = state.borrowed.get(directory).is_none()
            && !state.gates.blocks(directory.lock(), Mode::Shared)
            && self.ctx.locks.held(directory.lock(), Mode::Shared).is_some();
        RemovalStamp::of(&state.cache.inode(directory).filter(|_| is_locked)?.inode)
    }
}
