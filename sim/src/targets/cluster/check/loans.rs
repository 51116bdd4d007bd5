//! L6: while a mount can use a loan, only the lender holds the lock, and counts the inode as lent.

use lockservice::Locks as _;

use crate::targets::cluster::mount::Running;

/// The invariant's name in reports.
pub(in crate::targets::cluster) const NAME: &str = "L6 a loan is backed by its lender's lock";

/// Checks the mounts whose leases are valid. Returns the number of loans.
pub(in crate::targets::cluster) fn check(mounts: &[Running]) -> Result<usize, String> {
    let loans = Vec::from_iter(mounts.iter().flat_map(|mount| mount.view.fs.borrowed_inodes()));
    for (ino, lender) in &loans {
        // `Locks::held` would count as a use of the lock.
        let holds = |mount: &&Running| {
            mount.clerk.all_held().iter().any(|held| held.span.contains(ino.lock()))
        };
        for Running { view, clerk, .. } in mounts.iter().filter(holds) {
            if clerk.session() != *lender || !view.fs.is_lent(*ino) {
                return Err(format!("{:?} is unaware of a loan of {ino}", clerk.session()));
            }
        }
    }
    Ok(loans.len())
}
