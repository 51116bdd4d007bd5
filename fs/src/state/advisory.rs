//! Which advisory locks of which files are kept here, and who may have some at the service: a pure account, that says of
//! each claim who is to answer it. Whether somebody else can have a file open it is told.

mod turns;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use lockservice::advisory::{Claim, Claimant, Claimed, Holdings, InTheWay, Patience, Stretch};
use world::Time;

use self::turns::Turns;
use crate::layout::geometry::InodeNo;

/// The most parts of a file that are kept here: the service has a bound for all.
const MOST: usize = 4096;
/// How long a file is left alone that somebody else has open: twice as long each time.
const AGAIN: Duration = Duration::from_secs(3);
const LONGEST: Duration = Duration::from_secs(100);

/// What is to be done with a claim.
#[derive(PartialEq, Eq, Debug)]
pub(crate) enum Step {
    /// This is the answer.
    Answer(Claimed),
    /// The service answers; then comes [`Claims::answered`] with this number.
    Ask(u64),
    /// The service must first be told what is kept here of a file, which is marked for it.
    Tell(InodeNo),
    /// That is under way.
    Wait(InodeNo),
}

/// What this mount has of a file.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Hold {
    /// Others may look at it without this mount's knowing.
    Nothing,
    /// They cannot.
    Exclusive,
    /// Nor can they have it open.
    Sole,
}

/// A claimant that may have locks at the service.
#[derive(Default)]
struct Known {
    /// Its last claim there.
    last: u64,
    /// Its claims there that were not answered yet.
    open: BTreeSet<u64>,
}

#[derive(Default)]
struct File {
    kept: Holdings<Claimant>,
    known: BTreeMap<Claimant, Known>,
    /// The service is being told what is kept.
    telling: bool,
}

impl File {
    fn is_idle(&self) -> bool {
        !self.telling && self.kept.is_empty() && self.known.is_empty()
    }
}

/// The advisory locks of a mount.
#[derive(Default)]
pub(crate) struct Claims {
    files: BTreeMap<InodeNo, File>,
    pub(crate) turns: Turns,
    /// Claims that the service was asked.
    asked: u64,
    /// Open files of which this mount wanted to know that nobody else has them open; when it may ask again, and how long
    /// it rests then.
    wanted: BTreeMap<InodeNo, (Time, Duration)>,
}

impl Claims {
    /// Somebody claims something of a file.
    pub(crate) fn claim(&mut self, claim: &Claim, patience: Patience, hold: Hold) -> Step {
        let ino = InodeNo(claim.file);
        if self.is_being_told(ino) {
            return Step::Wait(ino);
        }
        if self.turns.grant(claim, patience, hold >= Hold::Exclusive) {
            return Step::Answer(Claimed::Done);
        }
        // A lock that seems to be held would be in the way here, and elsewhere could close a circle of waiters.
        let untold = self.turns.untold().find(|(file, by)| *file == ino || *by == claim.by);
        if let Some((file, _)) = untold {
            let is_told = std::mem::replace(&mut self.files.entry(file).or_default().telling, true);
            return if is_told { Step::Wait(file) } else { Step::Tell(file) };
        }
        let file = self.files.entry(ino).or_default();
        let here = hold == Hold::Sole && file.known.is_empty() && file.kept.len() < MOST;
        let in_the_way = file.kept.in_the_way(claim.by, claim).next();
        let step = match in_the_way {
            None if here => {
                if patience != Patience::Test {
                    file.kept.set(claim.by, claim);
                }
                Step::Answer(Claimed::Done)
            }
            Some((_, held)) if here && patience != Patience::Wait => {
                Step::Answer(Claimed::Busy(held))
            }
            _ if !file.kept.is_empty() => {
                file.telling = true;
                Step::Tell(ino)
            }
            _ => {
                self.asked += 1;
                // Who has nothing there and gives something up has nothing afterwards.
                let takes = claim.mode.is_some() || file.known.contains_key(&claim.by);
                if takes && patience != Patience::Test {
                    let known = file.known.entry(claim.by).or_default();
                    known.last = self.asked;
                    known.open.insert(self.asked);
                }
                Step::Ask(self.asked)
            }
        };
        self.tidy(ino);
        step
    }

    /// The claim that the service was asked as this number was answered, with yes if it was `done`, or nobody waits for
    /// the answer. Who gave up everything, and claimed nothing meanwhile, has nothing there any more.
    pub(crate) fn answered(&mut self, claim: &Claim, number: u64, done: bool) {
        let ino = InodeNo(claim.file);
        let Some(file) = self.files.get_mut(&ino) else { return };
        let Some(known) = file.known.get_mut(&claim.by) else { return };
        let counts = known.open.remove(&number) && known.open.is_empty() && known.last == number;
        let nothing = done && claim.mode.is_none() && claim.stretch == Stretch::WHOLE;
        if nothing && counts {
            file.known.remove(&claim.by);
            self.tidy(ino);
        }
    }

    /// The claim of this number was granted, and begins a turn, unless its claimant has claimed something else meanwhile.
    pub(crate) fn begin_turn(&mut self, claim: &Claim, number: u64) {
        let ino = InodeNo(claim.file);
        let known = self.files.get(&ino).and_then(|file| file.known.get(&claim.by));
        if known.is_some_and(|known| known.last == number && known.open.len() == 1) {
            self.turns.begin(claim);
        }
    }

    /// A file from `from` to `to` of which something is kept, and whether the caller is to tell the service; else that is
    /// under way.
    pub(crate) fn next_to_tell(&mut self, from: InodeNo, to: InodeNo) -> Option<(InodeNo, bool)> {
        let mut files = self.files.range_mut(from..to);
        let is_untold = |ino| self.turns.untold().any(|(file, _)| file == ino);
        let (ino, file) =
            files.find(|(ino, file)| file.telling || !file.kept.is_empty() || is_untold(**ino))?;
        Some((*ino, !std::mem::replace(&mut file.telling, true)))
    }

    /// Whether the service is being told of a file.
    pub(crate) fn is_being_told(&self, ino: InodeNo) -> bool {
        self.files.get(&ino).is_some_and(|file| file.telling)
    }

    /// A claim on a file that the service is to be told of.
    pub(crate) fn kept(&mut self, ino: InodeNo) -> Option<Claim> {
        if let Some(unlocking) = self.turns.end(ino) {
            return Some(unlocking);
        }
        let (by, InTheWay { stretch, mode, process }) = self.files.get(&ino)?.kept.iter().next()?;
        Some(Claim { file: ino.0, by, process, stretch, mode: Some(mode) })
    }

    /// The service has it now.
    pub(crate) fn moved(&mut self, claim: &Claim) {
        let Some(file) = self.files.get_mut(&InodeNo(claim.file)) else { return };
        if claim.mode.is_none() {
            self.turns.told(InodeNo(claim.file), claim.by);
            file.known.remove(&claim.by);
            return;
        }
        file.kept.set(claim.by, &Claim { mode: None, ..*claim });
        file.known.entry(claim.by).or_default();
    }

    /// The service was told, or did not answer.
    pub(crate) fn told(&mut self, ino: InodeNo) {
        if let Some(file) = self.files.get_mut(&ino) {
            file.telling = false;
        }
        self.tidy(ino);
    }

    /// Whether it is time to ask if nobody else has a file open.
    pub(crate) fn wants_alone(&mut self, ino: InodeNo, now: Time) -> bool {
        let (again, rest) = *self.wanted.entry(ino).or_insert((now, AGAIN));
        let due = again <= now;
        if due {
            self.wanted.insert(ino, (now + rest, (rest * 2).min(LONGEST)));
        }
        due
    }

    /// Nobody here has the file open any more. Whether that was asked.
    pub(crate) fn closed(&mut self, ino: InodeNo) -> bool {
        self.wanted.remove(&ino).is_some()
    }

    /// Nobody here has any, or has claimed one.
    pub(crate) fn is_empty(&self) -> bool {
        self.files.values().all(File::is_idle)
    }

    fn tidy(&mut self, ino: InodeNo) {
        if self.files.get(&ino).is_some_and(File::is_idle) {
            self.files.remove(&ino);
        }
    }
}

#[cfg(test)]
mod tests {
    use lockservice::Mode;

    use super::*;

    const INO: InodeNo = InodeNo(7);

    fn claim(by: u64, mode: Option<Mode>) -> Claim {
        Claim { file: INO.0, by: Claimant(by), process: 1, stretch: Stretch::WHOLE, mode }
    }

    fn ask(claims: &mut Claims, claim: &Claim) -> u64 {
        match claims.claim(claim, Patience::Try, Hold::Nothing) {
            Step::Ask(number) => number,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn what_nobody_else_can_claim_is_answered_here_and_told_before_anybody_waits() {
        let mut claims = Claims::default();
        let (one, two) = (claim(1, Some(Mode::Exclusive)), claim(2, Some(Mode::Shared)));
        assert_eq!(claims.claim(&one, Patience::Try, Hold::Sole), Step::Answer(Claimed::Done));
        let busy = claims.claim(&two, Patience::Try, Hold::Sole);
        assert!(matches!(busy, Step::Answer(Claimed::Busy(_))), "{busy:?}");
        assert_eq!(claims.claim(&two, Patience::Wait, Hold::Sole), Step::Tell(INO));
        assert_eq!(claims.claim(&two, Patience::Try, Hold::Sole), Step::Wait(INO));
        assert_eq!(claims.kept(INO), Some(one));
        claims.moved(&one);
        claims.told(INO);
        assert!(matches!(claims.claim(&two, Patience::Wait, Hold::Sole), Step::Ask(_)));
    }

    #[test]
    fn they_are_kept_here_again_when_nobody_can_have_one_at_the_service() {
        let mut claims = Claims::default();
        let (take, leave) = (claim(1, Some(Mode::Shared)), claim(1, None));
        let taken = ask(&mut claims, &take);
        // While it is not answered another thread of the process gives up: the order is the service's.
        let left = ask(&mut claims, &leave);
        claims.answered(&leave, left, true);
        claims.answered(&take, taken, true);
        let left = ask(&mut claims, &leave);
        assert!(matches!(claims.claim(&claim(2, None), Patience::Try, Hold::Sole), Step::Ask(_)));
        claims.answered(&leave, left, true);
        assert!(claims.files.is_empty());
        assert_eq!(claims.claim(&take, Patience::Try, Hold::Sole), Step::Answer(Claimed::Done));
        // An inode whose lock goes is told of once.
        assert_eq!(claims.next_to_tell(INO, InodeNo(8)), Some((INO, true)));
        assert_eq!(claims.next_to_tell(INO, InodeNo(8)), Some((INO, false)));
        assert_eq!(claims.next_to_tell(InodeNo(8), InodeNo(9)), None);
    }
}
