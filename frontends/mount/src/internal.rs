//! Items for Plumeria's own crates. They are no part of the API.

use std::sync::Arc;

use fuse::InvalidationTimeout;
use world::Time;

pub use crate::{
    bug::CATALOGUE as SEEDED_BUGS, kernel_cache::lifetimes::Suspension, memory::dedicate_process,
};
use crate::{kernel_cache::lifetimes::Expiry, lifecycle::Mount};

/// Makes all that the kernel caches end with the lease, for as long as the result exists. Call this
/// before a handover: the successor may be of an earlier release, or unable to remove such names.
///
/// # Errors
/// If a directory is still locked in the kernel at `deadline`.
pub async fn end_long_lifetimes(
    mount: &Mount,
    deadline: Time,
) -> Result<Suspension<'_>, InvalidationTimeout> {
    let (mounted, notifier) = (&mount.mounted, &mount.invalidator.notifier);
    let kernel = Expiry { world: &mounted.world, notifier, names: &mounted.replies.names };
    mounted.replies.lifetimes.suspend(&kernel, &mounted.lookups, deadline).await
}

/// Writes the whole mount back, once the result is awaited.
///
/// # Errors
/// If the write-back fails. [`loss_check`] reports the changes that were lost earlier.
pub fn write_back(mount: &Mount) -> impl Future<Output = fuse::Result<()>> + Send + use<> {
    let sessions = Arc::clone(&mount.mounted.sessions);
    async move { sessions.sync_mount().await }
}

/// A function that returns whether the mount has lost changes since this call, or has an earlier
/// loss that no sync has reported.
pub fn loss_check(mount: &Mount) -> impl Fn() -> bool + Send + Sync + use<> {
    let sessions = Arc::clone(&mount.mounted.sessions);
    let before = sessions.status().losses.sessions;
    move || sessions.descriptors.has_unreported_loss() || sessions.status().losses.sessions > before
}

/// A function that returns how the mount serves hidden readers at that moment.
pub fn read_path(mount: &Mount) -> impl Fn() -> fs::internal::ReadPath + Send + Sync + use<> {
    let kernel = Arc::downgrade(&mount.mounted.kernel);
    move || kernel.upgrade().map(|it| it.read_path()).unwrap_or_default()
}
