//! A mount's connection to the kernel, which exists only once the file system is mounted.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use fuse::Notifier;

pub(crate) struct Kernel {
    /// Set once revocations reach the kernel. Before that, the kernel may cache nothing.
    pub(crate) notifier: OnceLock<Notifier>,
    /// The number of the connection.
    pub(crate) connection: Arc<OnceLock<u32>>,
    /// The timeout of one invalidation.
    pub(crate) invalidate_timeout: Duration,
}

impl Kernel {
    /// Whether the kernel drops its pages before a write that bypasses them.
    pub(crate) fn drops_before_writing(&self) -> bool {
        self.notifier.get().is_some_and(Notifier::drops_pages_before_direct_write)
    }
}
