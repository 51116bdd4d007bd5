//! Loans: short read leases on inodes whose exclusive lock stays with another mount.
//! `docs/internals/sharing.md#loans` has the protocol, and `sharing::loans` performs its I/O.

pub(crate) mod borrowed;
pub(crate) mod hints;
pub(crate) mod lent;

use std::time::Duration;

use lockservice::relay::MAX_REPLY_LIFETIME;

use crate::layout::hash::NameHash;

/// The longest use of a loan, counted by the borrower from before its request.
pub(crate) const TERM: Duration = MAX_REPLY_LIFETIME;
/// The borrower begins to end a loan this long before its term, so that reads in progress finish.
pub(crate) const GRACE: Duration = Duration::from_millis(100);
/// The lender counts a loan as ended this long after its reply, even without an answer to a recall.
/// The time beyond [`TERM`] is for the borrower's kernel.
pub(crate) const RECALL_TIMEOUT: Duration = TERM.saturating_mul(2);

/// What a borrower needs besides the inode.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Want {
    /// Nothing in particular.
    Inode,
    /// The directory pages for `count` entries from the hash `from` on, and the inodes of the first
    /// `inodes` of them.
    Entries { from: NameHash, count: u32, inodes: u32 },
    /// A range of a file.
    Data { offset: u64, length: u64 },
}
