//! What the kernel must forget when a lock goes. Who tells the kernel, and how, is not known here.

use std::time::Duration;

use async_trait::async_trait;

use crate::{error::Error, fs::Fs, layout::geometry::InodeNo, ops::kind_of, types::Kind};

/// How long reads and writes may be held back while the kernel forgets. One that waits for much longer waits for a lock.
pub const MAX_IO_PAUSE: Duration = Duration::from_millis(10);

/// Says how long a file is at the moment, if that is known. It may be cut off while the kernel forgets.
pub type CurrentSize<'a> = &'a (dyn Fn() -> Option<u64> + Sync);

/// The kernel's caches of one mount. Each call returns when the kernel has done it; none is made
/// while a mutex of this room is held, and READs and WRITEs are still answered meanwhile, if late by [`MAX_IO_PAUSE`].
#[async_trait]
pub trait KernelCache: Send + Sync {
    /// Forget the pages of `ino` (and, for a shared writable mapping, first write them back) and its
    /// attributes. `size` is that of a file, if it is known: an answer to `getattr` may come too late to be
    /// believed, and then the kernel must not go on with a size that is older than the lock.
    async fn drop_pages(&self, ino: InodeNo, size: CurrentSize<'_>);

    /// Stop trusting the cached names in `directory`, present and absent. A call of `drop_pages`
    /// for the directory follows, which drops its listing and attributes.
    async fn drop_names(&self, directory: InodeNo);

    /// Forget everything of everything: names, attributes and pages. For many inodes at once, and
    /// for a lost lease.
    async fn drop_all(&self);
}

impl Fs {
    /// What `name` in `directory` resolves to, for comparison with the kernel's cache. Unlike
    /// [`Fs::lookup`], this locks only the directory and counts no kernel reference.
    ///
    /// # Errors
    /// [`Error::NotDirectory`], [`Error::Stale`] and the general ones.
    pub async fn resolve_name(
        &self,
        directory: InodeNo,
        name: &[u8],
    ) -> Result<Option<(InodeNo, Kind)>, Error> {
        self.run(|tx| Ok(tx.find(directory, name)?.map(|(ino, kind)| (ino, kind_of(kind))))).await
    }
}
