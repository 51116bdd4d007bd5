//! The operations of operators and of the cluster's own services: quotas, features, and freeing
//! what dead mounts have left.

use crate::{
    error::{Error, Refusal},
    fs::Fs,
    journal::Trim,
    layout::{features::Features, geometry::InodeNo, quota::Limits},
    path,
    quota::{Quota, SetError},
};

impl Fs {
    /// Gives the directory `dir` a quota, or replaces the limits of its quota. For a new or
    /// incomplete quota this scans the tree, which may be in use, and calls `progress` with the
    /// number of entries in each batch. The result is durable when the call returns.
    ///
    /// # Errors
    /// [`Error::NotDirectory`]. [`Error::Refused`] with the reason if quotas would be nested, the
    /// volume has no free quota number, or a connected client does not know quotas.
    pub async fn set_quota(
        &self,
        dir: InodeNo,
        limits: Limits,
        progress: impl FnMut(u64) + Send,
    ) -> Result<(), Error> {
        match self.quotas.set(dir, limits, progress).await {
            Ok(()) => self.publish_quota_change().await,
            Err(SetError::Nested(other)) => Err(self.nesting_error(other).await),
            Err(SetError::Failed(error)) => Err(error),
        }
    }

    /// Removes the quota of the directory `dir`, in constant time. Returns whether it had one.
    ///
    /// # Errors
    /// [`Error::Stale`] and the general errors.
    #[world::compile_once]
    pub async fn remove_quota(&self, dir: InodeNo) -> Result<bool, Error> {
        let existed = self.quotas.remove(dir).await?;
        self.publish_quota_change().await?;
        Ok(existed)
    }

    /// Enables `wanted` on the volume permanently. Operations do this themselves at the first use.
    /// Afterwards, programs that do not know the features refuse the volume.
    ///
    /// # Errors
    /// [`Error::Refused`], which names the clients, while such a program is connected;
    /// [`Error::Invalid`] for a feature that this program does not know; [`Error::ReadOnly`].
    #[world::compile_once]
    pub async fn enable_features(&self, wanted: Features) -> Result<(), Error> {
        self.features.enable(wanted).await
    }

    /// The quota that `ino` is charged to. The usage is exact, because every mount is made to
    /// publish its part. A session with a read-only certificate cannot do that, and gets the usage
    /// of [`Fs::statfs_at`].
    ///
    /// # Errors
    /// [`Error::Stale`] and the general errors.
    #[world::compile_once]
    pub async fn quota(&self, ino: InodeNo) -> Result<Option<Quota>, Error> {
        self.quotas.get(ino).await
    }

    /// All quotas of the volume, each as [`Fs::quota`] reports it.
    ///
    /// # Errors
    /// The general errors.
    #[world::compile_once]
    pub async fn quotas(&self) -> Result<Vec<Quota>, Error> {
        self.quotas.list().await
    }

    /// The directory at the top of the quota that `ino` is charged to. Unlike [`Fs::quota`], this
    /// does not interrupt other mounts.
    ///
    /// # Errors
    /// [`Error::Stale`] and the general errors.
    pub async fn quota_root(&self, ino: InodeNo) -> Result<Option<InodeNo>, Error> {
        self.quotas.root_of(ino).await
    }

    /// The directories at the top of all quotas, each as [`Fs::quota_root`] reports it.
    ///
    /// # Errors
    /// The general errors.
    #[world::compile_once]
    pub async fn quota_roots(&self) -> Result<Vec<InodeNo>, Error> {
        self.quotas.roots().await
    }

    /// Frees those of `inos` that are [orphans](crate::orphans). Returns the ones that another mount
    /// has open.
    ///
    /// # Errors
    /// The general errors.
    #[world::compile_once]
    pub async fn free_orphans(&self, inos: &[InodeNo]) -> Result<Vec<InodeNo>, Error> {
        self.reclaim.free_orphans(inos).await
    }

    /// Frees the extents past the end of the [truncated](crate::truncations) files `inos`.
    ///
    /// # Errors
    /// The general errors.
    #[world::compile_once]
    pub async fn finish_truncations(&self, inos: &[InodeNo]) -> Result<(), Error> {
        self.reclaim.finish_truncations(inos).await
    }

    /// Queues for freeing the unlinked inodes that dead mounts left in this mount's inode segment.
    ///
    /// # Errors
    /// If the disk or the lock service fails.
    #[world::compile_once]
    pub async fn adopt_orphans(&self) -> Result<(), Error> {
        self.segments.adopt_orphans().await
    }

    /// Frees the space in the [dirty segments](crate::dirty_segments), if a recovery has asked for
    /// that. Must not be cancelled.
    ///
    /// # Errors
    /// The general errors.
    #[world::compile_once]
    pub async fn clean_dirty_segments(&self) -> Result<(), Error> {
        self.segments.clean_dirty_segments().await
    }

    /// Writes the change in place, where `statfs` on other mounts reads it.
    async fn publish_quota_change(&self) -> Result<(), Error> {
        self.sync_metadata().await?;
        let checkpoint = self.journal.checkpoint(Trim::IfWorthwhile);
        self.ctx.with_deadline(self.ctx.new_deadline(), "the virtual disk", checkpoint).await
    }

    async fn nesting_error(&self, other: InodeNo) -> Error {
        let directory = match path::of_directory(self, other).await {
            Ok(path) => format!("{path:?}"),
            Err(_) => format!("directory {other}"),
        };
        Refusal::NestedQuota { directory }.into()
    }
}
