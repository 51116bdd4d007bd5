//! Takes the locks that freeing a batch of orphans needs.

use std::collections::BTreeSet;

use lockservice::{Mode, Name};

use crate::{error::Error, layout::geometry::InodeNo, reclaim::Reclaim};

/// The most orphans in one batch whose inode locks are still missing.
const MAX_MISSING_LOCKS: usize = 8;

impl Reclaim {
    /// Requests the exclusive open locks of the closed orphans among `inos`.
    pub(super) async fn request_orphan_open_locks(&self, inos: &[InodeNo]) -> Result<(), Error> {
        let names: Vec<Name> = {
            let state = self.ctx.state.lock();
            let is_closed_orphan =
                |ino: &&InodeNo| state.reclaim.is_orphan(**ino) && !state.open_files.is_open(**ino);
            inos.iter().filter(is_closed_orphan).map(|ino| ino.open_lock()).collect()
        };
        self.open_locks.request(names).await
    }

    /// Takes the inode locks of the orphans in `batch` together, so that another mount that wrote
    /// to them flushes once. Returns the part of `batch` to free now. A transaction waits for
    /// missing locks one by one under a single deadline, so most such orphans are left for later.
    pub(super) async fn lock_orphans(
        &self,
        mut batch: Vec<InodeNo>,
    ) -> Result<Vec<InodeNo>, Error> {
        self.prefetcher.fetch_inodes(&self.unlocked_orphans(&batch), Mode::Exclusive).await?;
        let deferred: BTreeSet<InodeNo> =
            self.unlocked_orphans(&batch).into_iter().skip(MAX_MISSING_LOCKS).collect();
        batch.retain(|ino| !deferred.contains(ino));
        Ok(batch)
    }

    /// The orphans among `inos` that no mount has open and whose inode lock is not usable here.
    fn unlocked_orphans(&self, inos: &[InodeNo]) -> Vec<InodeNo> {
        let state = self.ctx.state.lock();
        let is_unlocked = |ino: &InodeNo| {
            self.ctx.locks.held(ino.lock(), Mode::Exclusive).is_none()
                || state.gates.blocks(ino.lock(), Mode::Exclusive)
        };
        let is_unused =
            |ino: &InodeNo| state.reclaim.is_orphan(*ino) && self.ctx.is_sole_user(*ino);
        inos.iter().copied().filter(is_unlocked).filter(is_unused).collect()
    }
}
