//! The assumptions about time on which results depend. FUSE does not report when the kernel has
//! applied a reply, so no event can replace them. Each says what happens if it is wrong.
//! A wait for something that the mount can observe has no place here: it goes on, or fails the call.
//!
//! Values that affect only speed, such as polling intervals, stand beside their code.

use std::time::Duration;

/// A caller applies its reply within this time. Otherwise a read beside a truncation can return
/// zeros, and a name that was only expired stays cached.
pub(crate) const REPLY_DELAY: Duration = Duration::from_millis(100);

/// The kernel has created the inodes of a reply after this time. Otherwise it can use their old
/// attributes for a moment.
pub(crate) const INSTANTIATE_TIMEOUT: Duration = Duration::from_secs(2);

/// The kernel trusts no name for this long after its deadline, even if it applied the reply late.
/// Otherwise a change of that name is not seen until it times out.
pub(crate) const NAME_RETENTION: Duration = Duration::from_secs(2);

/// A directory caches no names for this long after another mount has changed a cached one, and the
/// calls that found the old name have sent their requests by then. Otherwise one can remove another
/// user's file from a sticky directory.
pub(crate) const CONTENTION_PERIOD: Duration = Duration::from_secs(10);

/// The kernel repeats a call within this time after `ESTALE`. Otherwise the second attempt can lose
/// the same race, and the program gets the error.
pub(crate) const ESTALE_RETRY_PERIOD: Duration = Duration::from_secs(1);

/// The kernel takes a smaller size within this many attempts, a millisecond apart. Otherwise the
/// READ fails.
pub(crate) const MAX_LOWERING_ATTEMPTS: u32 = 2000;
