//! L6: while a mount can use a loan, only the lender holds the lock, and counts the inode as lent.

use std::sync::Arc;

use fs::Fs;
use lockservice::{Clerk, Locks as _};

/// The invariant's name in reports.
pub(in crate::targets::cluster) const NAME: &str = "L6 a loan is backed by its lender's lock";

/// Checks the mounts whose leases are valid. Returns the number of loans.
pub(in crate::targets::cluster) fn check(
    mounts: &[(Arc<Fs>, Arc<Clerk>)],
) -> Result<usize, String> {
    let loans = Vec::from_iter(mounts.iter().flat_map(|(fs, _)| fs.borrowed_inodes()));
    for (ino, lender) in &loans {
        // `Locks::held` would count as a use of the lock.
        let holds = |(_, clerk): &&(Arc<Fs>, Arc<Clerk>)| {
            clerk.all_held().iter().any(|held| held.span.contains(ino.lock()))
        };
        for (fs, clerk) in mounts.iter().filter(holds) {
            if clerk.session() != *lender || !fs.is_lent(*ino) {
                return Err(format!("{:?} is unaware of a loan of {ino}", clerk.session()));
            }
        }
    }
    Ok(loans.len())
}
