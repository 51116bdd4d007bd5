//! `statfs`: the free space, and the number of inodes in use.
//!
//! Inodes are counted in the bitmaps on the disk without locks, so that `df` does not make every
//! mount flush. Changes of other mounts therefore count once they are checkpointed, and changes of
//! this mount at once.

use blockstore::PAGE;

use crate::{
    context::wait::COORDINATORS,
    error::Error,
    fs::Fs,
    layout::{
        dirpage::MAX_NAME,
        geometry::{BITMAP_BITS, InodeNo, SEGMENTS},
    },
    types::Statfs,
};

impl Fs {
    /// The volume's space, inodes and limits. If the bitmaps cannot be read, the last inode count
    /// is used.
    ///
    /// # Errors
    /// If the volume map does not respond.
    #[world::compile_once]
    pub async fn statfs(&self) -> Result<Statfs, Error> {
        let space = async { Ok(self.ctx.disk.space().await?) };
        let space = match self.outage_timeout() {
            Some(_) => self.ctx.with_deadline(self.ctx.new_deadline(), COORDINATORS, space).await?,
            None => space.await?,
        };
        let inodes = u64::from(BITMAP_BITS - 1) * u64::from(SEGMENTS);
        Ok(Statfs {
            block_size: PAGE as u32,
            blocks: space.total / PAGE,
            free: space.free / PAGE,
            inodes,
            free_inodes: inodes.saturating_sub(self.census.inodes_in_use().await),
            name_max: MAX_NAME as u32,
        })
    }

    /// As [`Fs::statfs`], but a limit of the quota of `ino` takes the place of the volume's size.
    /// Takes no lock, so the changes of other mounts count only after their next checkpoint.
    ///
    /// # Errors
    /// As [`Fs::statfs`], or if the quota cannot be read.
    #[world::compile_once]
    pub async fn statfs_at(&self, ino: InodeNo) -> Result<Statfs, Error> {
        self.quotas.limit_statfs(ino, self.statfs().await?).await
    }
}
