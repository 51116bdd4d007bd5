//! L2: a mount serves an operation from its cache only while it holds the lock under a valid lease,
//! or has a loan.

use fs::{Fs, InodeNo};
use lockservice::{Clerk, Locks, Mode};

use super::CheckResults;
use crate::targets::cluster::model::{Accesses, Register};

/// The invariant's name in reports.
pub(in crate::targets::cluster) const NAME: &str = "L2 nothing is used but under a valid lock";

/// Checks an operation that completed without waiting, and therefore used only cached state.
pub(in crate::targets::cluster) fn check(
    results: &mut CheckResults,
    (fs, clerk): (&Fs, &Clerk),
    accesses: &Accesses,
) {
    for (register, _) in accesses {
        let ino = match register {
            Register::Name(directory, _) => *directory,
            Register::Sector(file, _) | Register::Size(file) => file.ino,
        };
        let is_held = clerk.held(InodeNo(ino).lock(), Mode::Shared).is_some();
        let violation = || format!("{register:?} was served without its lock");
        results.record(
            NAME,
            (!is_held && fs.borrowed_inodes().iter().all(|(lent, _)| lent.0 != ino))
                .then(violation),
        );
    }
}
