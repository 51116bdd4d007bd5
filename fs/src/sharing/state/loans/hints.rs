//! What a borrower has lately learned about the chances of a loan.

use std::{collections::BTreeMap, time::Duration};

use world::Time;

use crate::layout::geometry::InodeNo;

/// How long after the revocation of a shared lock its writer may still be waiting for it.
const HANDOVER_TIME: Duration = Duration::from_millis(20);
/// How long no loan is requested of a file that its holder cannot lend.
const IN_USE_TIME: Duration = Duration::from_secs(1);

/// Why a loan of an inode is likely or unlikely.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Hint {
    /// A writer has revoked this mount's shared lock, and can lend once it has the lock.
    WriterComing,
    /// The holder keeps using the file's pages, which may be mapped, or has an advisory lock on it.
    InUse,
}

struct TimedHint {
    hint: Hint,
    until: Time,
}

#[derive(Default)]
pub(crate) struct Hints(BTreeMap<InodeNo, TimedHint>);

impl Hints {
    pub(crate) fn get(&self, ino: InodeNo, now: Time) -> Option<Hint> {
        self.0.get(&ino).filter(|it| now < it.until).map(|it| it.hint)
    }

    pub(crate) fn set(&mut self, ino: InodeNo, hint: Hint, now: Time) {
        if self.get(ino, now) != Some(Hint::InUse) {
            let lifetime = if hint == Hint::InUse { IN_USE_TIME } else { HANDOVER_TIME };
            self.0.insert(ino, TimedHint { hint, until: now + lifetime });
        }
    }

    pub(crate) fn tick(&mut self, now: Time) {
        self.0.retain(|_, it| now < it.until);
    }
}
