//! L2 of whole mounts: whoever is answered from what a mount has in memory has the lock at that moment, under a valid lease.

use fs::InodeNo;
use lockservice::{Clerk, Locks, Mode};

use super::Findings;
use crate::targets::cluster::model::Register;
use crate::targets::cluster::recorder::Acts;

/// Its name.
pub(in crate::targets::cluster) const NAME: &str = "L2 nothing is used but under a valid lock";

/// An operation was answered at once: with what was there.
pub(in crate::targets::cluster) fn answered(findings: &mut Findings, clerk: &Clerk, acts: &Acts) {
    for (register, _) in acts {
        let ino = match register {
            Register::Name(directory, _) => *directory,
            Register::Sector(file, _) | Register::Size(file) => file.ino,
        };
        let held = clerk.held(InodeNo(ino).lock(), Mode::Shared);
        let wrong = || format!("{register:?} was answered without the lock");
        findings.judge(NAME, held.is_none().then(wrong));
    }
}
