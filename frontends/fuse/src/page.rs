//! The host's page size, which is 4, 16 or 64 KiB, depending on the architecture and the kernel.

/// The size in bytes of the pages that the kernel caches, locks and invalidates.
#[must_use]
pub fn page_size() -> u64 {
    rustix::param::page_size() as u64
}
