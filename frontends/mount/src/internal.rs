//! Items for Plumeria's own crates. They are no part of the API.

use fuse::InvalidationTimeout;
use world::Time;

use crate::{lifecycle::Mount, lifetimes::Expiry};
pub use crate::{lifetimes::Suspension, memory::dedicate_process};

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
