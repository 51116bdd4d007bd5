//! The units of the kernel's page cache. A page has 4, 16 or 64 KiB, depending on the architecture and
//! the kernel. A folio is an aligned block of 2^n pages, which the kernel locks, dirties and drops as one.

use crate::{init::MAX_WRITE, kernel_version::KernelVersion};

/// No folio is larger than a request.
pub const MAX_FOLIO_BYTES: u64 = MAX_WRITE as u64;
const LARGE_FOLIOS_SINCE: KernelVersion = KernelVersion(7, 4);

/// The size in bytes of the pages that the kernel caches, locks and invalidates.
#[must_use]
pub fn page_size() -> u64 {
    rustix::param::page_size() as u64
}

/// Whether a folio of a FUSE file can have several pages. FUSE does not negotiate that.
#[must_use]
pub fn has_large_folios() -> bool {
    KernelVersion::running() >= LARGE_FOLIOS_SINCE
}
