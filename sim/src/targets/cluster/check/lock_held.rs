//! L2: a mount serves an operation from its cache only while it holds the lock under a valid lease.

use fs::InodeNo;
use lockservice::{Clerk, Locks, Mode};

use super::CheckResults;
use crate::targets::cluster::model::{Accesses, Register};

/// The invariant's name in reports.
pub(in crate::targets::cluster) const NAME: &str = "L2 nothing is used but under a valid lock";

/// Checks an operation that completed without waiting, and therefore used only cached state.
pub(in crate::targets::cluster) fn check(
    results: &mut CheckResults,
    clerk: &Clerk,
    accesses: &Accesses,
) {
    for (register, _) in accesses {
        let ino = match register {
            Register::Name(directory, _) => *directory,
            Register::Sector(file, _) | Register::Size(file) => file.ino,
        };
        let held = clerk.held(InodeNo(ino).lock(), Mode::Shared);
        let violation = || format!("{register:?} was served without its lock");
        results.record(NAME, held.is_none().then(violation));
    }
}
