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
pub(crate) struct Turns {
    files: BTreeMap<InodeNo, (Claimant, Stretch, Phase)>,
    /// Who unlocked which file last, and until when locking it again is a tight loop.
    left: Option<(InodeNo, Claimant, Time)>,
}

impl Turns {
    /// This claim was granted; if it unlocks a file, its claimant is expected back `until` then.
    pub(crate) fn granted(&mut self, claim: &Claim, until: Time) {
        if claim.mode.is_none() && claim.stretch == Stretch::WHOLE {
            self.left = Some((InodeNo(claim.file), claim.by, until));
        }
    }

    /// Whether a turn is to begin when the service grants this claim.
    pub(crate) fn is_due(&self, claim: &Claim, patience: Patience, now: Time) -> bool {
        let is_back = |(ino, by, until): (InodeNo, Claimant, Time)| {
            (ino.0, by) == (claim.file, claim.by) && now < until
        };
        claim.stretch.is_whole_file()
            && (claim.mode, patience) == (Some(Mode::Exclusive), Patience::Wait)
            && self.left.is_some_and(is_back)
    }

    /// Begins a turn for a granted claim. The grant proves that an earlier turn at the same bytes
    /// is over, but an flock turn and an fcntl turn say nothing about each other.
    pub(crate) fn begin(&mut self, claim: &Claim) {
        let ino = InodeNo(claim.file);
        if self.files.get(&ino).is_none_or(|(_, locked, _)| locked.overlaps(claim.stretch)) {
            self.files.insert(ino, (claim.by, claim.stretch, Phase::Locked));
        }
    }

    /// Grants a claim within its claimant's turn, if it can. Any other claim of that one ends the turn.
    pub(crate) fn grant(&mut self, claim: &Claim, patience: Patience, writes: bool) -> bool {
        let ino = InodeNo(claim.file);
        let Some((_, locked, phase)) = self.files.get_mut(&ino).filter(|(by, ..)| *by == claim.by)
        else {
            return false;
        };
        let expected = if claim.mode.is_some() { *locked } else { Stretch::WHOLE };
        let fits = writes && claim.stretch == expected && patience != Patience::Test;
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
    pub(crate) fn end(&mut self, ino: InodeNo) -> Option<Claim> {
        let (by, locked, _) =
            self.files.remove(&ino).filter(|(.., phase)| *phase != Phase::Locked)?;
        self.files.insert(ino, (by, locked, Phase::Ending));
        Some(Claim { file: ino.0, by, process: 0, stretch: Stretch::WHOLE, mode: None })
    }

    /// The service knows that `by` has unlocked the file. Another turn may have begun there since.
    pub(crate) fn told(&mut self, ino: InodeNo, by: Claimant) {
        if self.files.get(&ino).is_some_and(|turn| (turn.0, turn.2) == (by, Phase::Ending)) {
            self.files.remove(&ino);
        }
    }

    /// The files that the service wrongly takes for locked, and by whom.
    pub(crate) fn untold(&self) -> impl Iterator<Item = (InodeNo, Claimant)> {
        let untold = self.files.iter().filter(|(_, (.., phase))| *phase != Phase::Locked);
        untold.map(|(ino, (by, ..))| (*ino, *by))
    }
}

#[cfg(test)]
mod tests {
    use lockservice::{
        Mode,
        advisory::{Claim, Claimant, Patience, Stretch},
    };

    use super::Turns;
    use crate::InodeNo;

    #[test]
    fn an_fcntl_turn_does_not_replace_the_unreported_unlock_of_an_flock_turn() {
        let mode = Some(Mode::Exclusive);
        let flock = Claim { file: 7, by: Claimant(1), process: 1, stretch: Stretch::FLOCK, mode };
        let unlock = Claim { stretch: Stretch::WHOLE, mode: None, ..flock };
        let mut turns = Turns::default();
        turns.begin(&flock);
        for claim in [unlock, flock, unlock] {
            assert!(turns.grant(&claim, Patience::Try, true));
        }
        turns.begin(&Claim { by: Claimant(2), stretch: Stretch::RECORDS, ..flock });
        assert_eq!(turns.untold().collect::<Vec<_>>(), [(InodeNo(7), Claimant(1))]);
    }
}
