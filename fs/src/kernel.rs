//! The interface through which the file system invalidates the kernel's caches.

use std::time::Duration;

use async_trait::async_trait;

use crate::layout::geometry::InodeNo;

/// The longest time for which reads and writes are paused during an invalidation, unless the
/// kernel is writing mapped pages back. A request that waits much longer may be waiting for a lock.
pub const MAX_IO_PAUSE: Duration = Duration::from_millis(10);

/// Returns the current size of a file, if it is known. The file may be truncated during an
/// invalidation.
pub type CurrentSize<'a> = &'a (dyn Fn() -> Option<u64> + Sync);

/// The kernel's caches of one mount. Each method returns when the kernel has finished. The file
/// system holds no mutex during a call and keeps serving reads and writes, delayed as
/// [`MAX_IO_PAUSE`] says.
#[async_trait]
pub trait KernelCache: Send + Sync {
    /// Invalidates the pages and attributes of `ino`. Dirty pages of shared mappings are written
    /// back first. The kernel must learn `size`, if it is known: a `getattr` reply may arrive too
    /// late to be cached, and the kernel must not keep a size that is older than the lock.
    async fn drop_pages(&self, ino: InodeNo, size: CurrentSize<'_>);

    /// Follows `drop_pages` for a file that may be mapped for writing. Waits for the write-back of
    /// all mapped pages, if `drop_pages` does not.
    async fn wait_for_mapped_writes(&self, _ino: InodeNo) {}

    /// Invalidates the cached names in `directory`, present and absent. A call of `drop_pages` for
    /// the directory follows, which drops its listing and attributes.
    async fn drop_names(&self, directory: InodeNo);

    /// Invalidates the names, attributes and pages of all inodes, as after a lost lease.
    async fn drop_all(&self);
}
