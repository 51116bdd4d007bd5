//! Turns at a contended advisory lock (`docs/decisions/0032-advisory-lock-time-slices.md`). An owner that
//! locks a whole file again right after unlocking it may continue to do so locally for a short
//! time. To the lock service it holds the lock throughout. The caller ends the turn.

use std::collections::BTreeMap;

use lockservice::{
    Mode,
    advisory::{ByteRange, LockOwner, LockRequest, WaitMode},
};
use world::Time;

use crate::layout::geometry::InodeNo;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    /// The owner holds the lock.
    Locked,
    /// The owner has unlocked, and the service does not know.
    Unlocked,
    /// The unlock is being published, so the lock cannot be granted locally again.
    Ending,
}

/// The turns of a mount's lock owners.
#[derive(Default)]
pub(crate) struct Turns {
    /// The current turn on each file: its owner, its range and its phase.
    files: BTreeMap<InodeNo, (LockOwner, ByteRange, Phase)>,
    /// The last unlock of a whole file, and the time until which locking it again counts as a tight
    /// loop.
    last_unlock: Option<(InodeNo, LockOwner, Time)>,
}

impl Turns {
    /// Records a granted request. After an unlock, locking again before `until` starts a turn.
    pub(crate) fn on_granted(&mut self, request: &LockRequest, until: Time) {
        if request.mode.is_none() && request.stretch == ByteRange::WHOLE {
            self.last_unlock = Some((InodeNo(request.file), request.by, until));
        }
    }

    /// Whether a turn begins when the service grants `request`.
    pub(crate) fn is_due(&self, request: &LockRequest, wait_mode: WaitMode, now: Time) -> bool {
        let is_relock = |(ino, by, until): (InodeNo, LockOwner, Time)| {
            (ino.0, by) == (request.file, request.by) && now < until
        };
        request.stretch.is_whole_file()
            && (request.mode, wait_mode) == (Some(Mode::Exclusive), WaitMode::Wait)
            && self.last_unlock.is_some_and(is_relock)
    }

    /// Begins a turn for a granted request. The grant proves that an earlier turn on the same bytes
    /// is over, but an flock turn and an fcntl turn are independent.
    pub(crate) fn begin(&mut self, request: &LockRequest) {
        let ino = InodeNo(request.file);
        if self.files.get(&ino).is_none_or(|(_, locked, _)| locked.overlaps(request.stretch)) {
            self.files.insert(ino, (request.by, request.stretch, Phase::Locked));
        }
    }

    /// Grants a request within its owner's turn, if possible. Any other request of that owner ends
    /// the turn.
    pub(crate) fn grant(
        &mut self,
        request: &LockRequest,
        wait_mode: WaitMode,
        is_exclusive: bool,
    ) -> bool {
        let ino = InodeNo(request.file);
        let Some((_, locked, phase)) =
            self.files.get_mut(&ino).filter(|(by, ..)| *by == request.by)
        else {
            return false;
        };
        let expected = if request.mode.is_some() { *locked } else { ByteRange::WHOLE };
        let fits = is_exclusive && request.stretch == expected && wait_mode != WaitMode::Test;
        match (*phase, request.mode) {
            (Phase::Locked, None) if fits => *phase = Phase::Unlocked,
            (Phase::Unlocked, Some(Mode::Exclusive)) if fits => *phase = Phase::Locked,
            _ => {
                self.end(ino);
                return false;
            }
        }
        true
    }

    /// Ends the turn on `ino`. Returns the unlock that must be published, if there is one.
    pub(crate) fn end(&mut self, ino: InodeNo) -> Option<LockRequest> {
        let (by, locked, _) =
            self.files.remove(&ino).filter(|(.., phase)| *phase != Phase::Locked)?;
        self.files.insert(ino, (by, locked, Phase::Ending));
        Some(LockRequest { file: ino.0, by, process: 0, stretch: ByteRange::WHOLE, mode: None })
    }

    /// Records that the service knows of the unlock by `by`. Another turn may have begun since.
    pub(crate) fn on_unlock_published(&mut self, ino: InodeNo, by: LockOwner) {
        if self.files.get(&ino).is_some_and(|turn| (turn.0, turn.2) == (by, Phase::Ending)) {
            self.files.remove(&ino);
        }
    }

    /// The files that the service still considers locked although their owners have unlocked them.
    pub(crate) fn unpublished(&self) -> impl Iterator<Item = (InodeNo, LockOwner)> {
        let unpublished = self.files.iter().filter(|(_, (.., phase))| *phase != Phase::Locked);
        unpublished.map(|(ino, (by, ..))| (*ino, *by))
    }
}

#[cfg(test)]
mod tests {
    use lockservice::{
        Mode,
        advisory::{ByteRange, LockOwner, LockRequest, WaitMode},
    };

    use super::Turns;
    use crate::InodeNo;

    #[test]
    fn fcntl_turn_keeps_pending_flock_unlock() {
        let mode = Some(Mode::Exclusive);
        let flock =
            LockRequest { file: 7, by: LockOwner(1), process: 1, stretch: ByteRange::FLOCK, mode };
        let unlock = LockRequest { stretch: ByteRange::WHOLE, mode: None, ..flock };
        let mut turns = Turns::default();
        turns.begin(&flock);
        for request in [unlock, flock, unlock] {
            assert!(turns.grant(&request, WaitMode::Try, true));
        }
        turns.begin(&LockRequest { by: LockOwner(2), stretch: ByteRange::RECORDS, ..flock });
        assert_eq!(turns.unpublished().collect::<Vec<_>>(), [(InodeNo(7), LockOwner(1))]);
    }
}
