//! Turns at a lock that is taken in a tight loop (`docs/decisions/0032-turns-at-a-hot-lock.md`): who has locked a whole file
//! again just after unlocking it may go on so for a while, and to the lock service it has the lock all that time. A pure
//! account; when a turn is over, and whether this mount may change the file, it is told.

use std::collections::BTreeMap;

use lockservice::{
    Mode,
    advisory::{Claim, Claimant, Patience, Stretch},
};
use world::Time;

use crate::layout::geometry::InodeNo;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    /// The claimant has the lock.
    Locked,
    /// It has not, and the service does not know.
    Unlocked,
    /// The same, but the service may know by now: the lock cannot be had here again.
    Ending,
}

/// The turns of a mount's claimants.
#[derive(Default)]
pub(super) struct Turns {
    files: BTreeMap<InodeNo, (Claimant, Phase)>,
    /// Who unlocked which file last, and until when locking it again is a tight loop.
    left: Option<(InodeNo, Claimant, Time)>,
}

impl Turns {
    /// This claim was granted; if it unlocks a file, its claimant is expected back `until` then.
    pub(super) fn granted(&mut self, claim: &Claim, until: Time) {
        if claim.mode.is_none() && claim.stretch == Stretch::WHOLE {
            self.left = Some((InodeNo(claim.file), claim.by, until));
        }
    }

    /// Whether a turn is to begin when the service grants this claim.
    pub(super) fn is_due(&self, claim: &Claim, patience: Patience, now: Time) -> bool {
        let is_back = |(ino, by, until): (InodeNo, Claimant, Time)| {
            (ino.0, by) == (claim.file, claim.by) && now < until
        };
        (claim.stretch, claim.mode, patience)
            == (Stretch::WHOLE, Some(Mode::Exclusive), Patience::Wait)
            && self.left.is_some_and(is_back)
    }

    pub(super) fn begin(&mut self, ino: InodeNo, by: Claimant) {
        self.files.insert(ino, (by, Phase::Locked));
    }

    /// Grants a claim within its claimant's turn, if it can. Any other claim of that one ends the turn.
    pub(super) fn grant(&mut self, claim: &Claim, patience: Patience, writes: bool) -> bool {
        let ino = InodeNo(claim.file);
        let Some((_, phase)) = self.files.get_mut(&ino).filter(|(by, _)| *by == claim.by) else {
            return false;
        };
        let fits = writes && claim.stretch == Stretch::WHOLE && patience != Patience::Test;
        match (*phase, claim.mode) {
            (Phase::Locked, None) if fits => *phase = Phase::Unlocked,
            (Phase::Unlocked, Some(Mode::Exclusive)) if fits => *phase = Phase::Locked,
            _ => {
                self.end(ino);
                return false;
            }
        }
        true
    }

    /// Ends the turn at a file; the unlocking that the service must then be told of.
    pub(super) fn end(&mut self, ino: InodeNo) -> Option<Claim> {
        let (by, _) = self.files.remove(&ino).filter(|(_, phase)| *phase != Phase::Locked)?;
        self.files.insert(ino, (by, Phase::Ending));
        Some(Claim { file: ino.0, by, process: 0, stretch: Stretch::WHOLE, mode: None })
    }

    /// The service knows that `by` has unlocked the file. Another turn may have begun there since.
    pub(super) fn told(&mut self, ino: InodeNo, by: Claimant) {
        if self.files.get(&ino) == Some(&(by, Phase::Ending)) {
            self.files.remove(&ino);
        }
    }

    /// The files that the service wrongly takes for locked, and by whom.
    pub(super) fn untold(&self) -> impl Iterator<Item = (InodeNo, Claimant)> {
        let untold = self.files.iter().filter(|(_, (_, phase))| *phase != Phase::Locked);
        untold.map(|(ino, (by, _))| (*ino, *by))
    }
}
