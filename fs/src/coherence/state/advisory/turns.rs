//! Turns at a contended advisory lock (`docs/internals/sharing.md#time-slices`). An owner that
//! locks a whole file again right after unlocking it may continue to do so locally for a short
//! time. To the lock service it holds the lock throughout. The caller ends the turn.
//!
//! Times are measured against the *cost* of getting the lock: from its grant by the service to the
//! first unlock, which includes moving the file. Turns therefore work on slow machines too.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use lockservice::{
    Mode,
    advisory::{ByteRange, LockOwner, LockRequest, WaitMode},
};
use world::Time;

use crate::{
    layout::geometry::InodeNo,
    turn::{COST_FACTOR, turn_length},
};

/// An owner that takes longer until its first unlock is busy with its own work, and gets no turn.
const MAX_COST: Duration = Duration::from_millis(100);
/// A tight loop locks again within the cost divided by [`COST_FACTOR`], or within the shortest turn
/// divided by this value.
const TIGHT_LOOP_DIVISOR: u32 = 16;
/// The most owners whose last use is remembered.
const MAX_USES: usize = 16;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    /// The owner holds the lock.
    Locked,
    /// The owner has unlocked, and the service does not know.
    Unlocked,
    /// The unlock is being published, so the lock cannot be granted locally again.
    Ending,
}

struct Turn {
    by: LockOwner,
    locked: ByteRange,
    phase: Phase,
}

/// What an owner has done with a file since the service last granted it a lock.
#[derive(Clone, Copy)]
struct Use {
    ino: InodeNo,
    by: LockOwner,
    granted: Time,
    unlocked: Option<Unlocks>,
}

/// The first and the last time at which an owner has unlocked the whole file since its grant.
#[derive(Clone, Copy)]
struct Unlocks {
    first: Time,
    last: Time,
}

/// The turns of a mount's lock owners.
#[derive(Default)]
pub(crate) struct Turns {
    files: BTreeMap<InodeNo, Turn>,
    /// The latest last.
    uses: VecDeque<Use>,
}

impl Turns {
    /// Records that the service has granted `request`, which is no unlock.
    pub(crate) fn on_service_grant(&mut self, request: &LockRequest, now: Time) {
        let (ino, by) = (InodeNo(request.file), request.by);
        self.uses.retain(|it| (it.ino, it.by) != (ino, by));
        self.uses.drain(..(self.uses.len() + 1).saturating_sub(MAX_USES));
        self.uses.push_back(Use { ino, by, granted: now, unlocked: None });
    }

    /// Records any request that was granted.
    pub(crate) fn on_granted(&mut self, request: &LockRequest, now: Time) {
        let key = (InodeNo(request.file), request.by);
        if request.mode.is_none()
            && request.stretch == ByteRange::WHOLE
            && let Some(used) = self.uses.iter_mut().find(|it| (it.ino, it.by) == key)
        {
            used.unlocked =
                Some(Unlocks { first: used.unlocked.map_or(now, |it| it.first), last: now });
        }
    }

    fn last_use(&self, ino: InodeNo, by: LockOwner) -> Option<Use> {
        self.uses.iter().find(|it| (it.ino, it.by) == (ino, by)).copied()
    }

    /// Whether a turn begins when the service grants `request`. `shortest` is the least length of one.
    pub(crate) fn is_due(
        &self,
        request: &LockRequest,
        wait_mode: WaitMode,
        shortest: Duration,
        now: Time,
    ) -> bool {
        let is_relock = |used: Use| {
            used.unlocked.is_some_and(|Unlocks { first, last }| {
                let pause = (first.since(used.granted) / COST_FACTOR).min(shortest);
                now < last + pause.max(shortest / TIGHT_LOOP_DIVISOR)
            })
        };
        request.stretch.is_whole_file()
            && (request.mode, wait_mode) == (Some(Mode::Exclusive), WaitMode::Wait)
            && self.last_use(InodeNo(request.file), request.by).is_some_and(is_relock)
    }

    /// Begins a turn for a granted request. The grant proves that an earlier turn on the same bytes
    /// is over, but an flock turn and an fcntl turn are independent.
    pub(crate) fn begin(&mut self, request: &LockRequest) {
        let ino = InodeNo(request.file);
        if self.files.get(&ino).is_none_or(|turn| turn.locked.overlaps(request.stretch)) {
            let turn = Turn { by: request.by, locked: request.stretch, phase: Phase::Locked };
            self.files.insert(ino, turn);
        }
    }

    /// When the turn on `ino` must end, unless its owner uses it again. `None` if it has ended. An
    /// owner that leaves the file unlocked for `shortest` loses the rest of its turn.
    pub(crate) fn deadline(&self, ino: InodeNo, shortest: Duration) -> Option<Time> {
        let turn = self.files.get(&ino).filter(|turn| turn.phase != Phase::Ending)?;
        let Some(used) = self.last_use(ino, turn.by) else { return Some(Time::ZERO) };
        let Some(Unlocks { first, last }) = used.unlocked else {
            return Some(used.granted + MAX_COST.max(shortest));
        };
        let end = first + turn_length(first.since(used.granted), shortest);
        Some(if turn.phase == Phase::Unlocked { end.min(last + shortest) } else { end })
    }

    /// Grants a request within its owner's turn, if possible. Any other request of that owner ends
    /// the turn. So does any request unless the turn `is_revocable`: other mounts can end it.
    pub(crate) fn grant(
        &mut self,
        request: &LockRequest,
        wait_mode: WaitMode,
        is_revocable: bool,
    ) -> bool {
        let ino = InodeNo(request.file);
        let Some(Turn { locked, phase, .. }) =
            self.files.get_mut(&ino).filter(|turn| turn.by == request.by)
        else {
            return false;
        };
        let expected = if request.mode.is_some() { *locked } else { ByteRange::WHOLE };
        let fits = is_revocable && request.stretch == expected && wait_mode != WaitMode::Test;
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
        let turn = self.files.remove(&ino).filter(|turn| turn.phase != Phase::Locked)?;
        let by = turn.by;
        self.files.insert(ino, Turn { phase: Phase::Ending, ..turn });
        Some(LockRequest { file: ino.0, by, process: 0, stretch: ByteRange::WHOLE, mode: None })
    }

    /// Records that the service knows of the unlock by `by`. Another turn may have begun since.
    pub(crate) fn on_unlock_published(&mut self, ino: InodeNo, by: LockOwner) {
        if self.files.get(&ino).is_some_and(|turn| (turn.by, turn.phase) == (by, Phase::Ending)) {
            self.files.remove(&ino);
        }
    }

    /// The files that the service still considers locked although their owners have unlocked them.
    pub(crate) fn unpublished(&self) -> impl Iterator<Item = (InodeNo, LockOwner)> {
        let unpublished = self.files.iter().filter(|(_, turn)| turn.phase != Phase::Locked);
        unpublished.map(|(ino, turn)| (*ino, turn.by))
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
