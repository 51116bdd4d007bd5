//! Tracks which advisory locks are held locally and which owners may hold locks at the lock
//! service, and decides who answers each request.

pub(crate) mod turns;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    time::Duration,
};

use lockservice::{
    Mode,
    advisory::{ByteRange, Conflict, FileLocks, LockOutcome, LockOwner, LockRequest, WaitMode},
};
use world::Time;

use self::turns::Turns;
use crate::{
    handover::state::{SavedLock, SavedOwner},
    layout::geometry::InodeNo,
};

/// The most ranges of one file that are held locally. The service has a limit of its own for all
/// files.
const MAX_LOCAL_RANGES: usize = 4096;
/// The first and the longest delay between two checks whether another mount has a file open. The
/// delay doubles each time.
const MIN_PROBE_DELAY: Duration = Duration::from_secs(3);
const MAX_PROBE_DELAY: Duration = Duration::from_secs(100);

/// How to proceed with a request.
#[derive(PartialEq, Eq, Debug)]
pub(crate) enum Step {
    /// The request was decided locally.
    Reply(LockOutcome),
    /// Send the request to the service, then call [`AdvisoryLocks::on_reply`] with this number.
    Send(u64),
    /// Publish this file's local locks, then try again. The file is now marked as being published.
    Publish(InodeNo),
    /// Wait until another task has published this file's locks, then try again.
    Wait(InodeNo),
}

/// How exclusively this mount controls a file.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Control {
    /// Other mounts can access the file without a revocation here.
    Shared,
    /// This mount holds the inode's lock exclusively.
    Exclusive,
    /// In addition, no other mount can have the file open.
    Sole,
}

/// An owner that may hold locks at the service.
#[derive(Default)]
struct RemoteOwner {
    /// The number of its last request to the service.
    last: u64,
    /// Its requests that await a reply.
    in_flight: BTreeSet<u64>,
}

/// The advisory locks of one file.
#[derive(Default)]
struct File {
    /// The locks that the service does not know about.
    local: FileLocks<LockOwner>,
    remote: BTreeMap<LockOwner, RemoteOwner>,
    /// A task is sending `local` to the service.
    publishing: bool,
}

impl File {
    fn is_idle(&self) -> bool {
        !self.publishing && self.local.is_empty() && self.remote.is_empty()
    }
}

/// The next try to become the sole user of a file.
///
/// Invariant: `MIN_PROBE_DELAY <= delay <= MAX_PROBE_DELAY`.
struct NextProbe {
    at: Time,
    /// The pause after that try.
    delay: Duration,
}

/// The advisory locks of a mount.
///
/// Invariant: a request is decided locally only while no owner on this mount may hold a lock on the
/// file at the service, or within the owner's turn.
#[derive(Default)]
pub(crate) struct AdvisoryLocks {
    files: BTreeMap<InodeNo, File>,
    pub turns: Turns,
    /// The files whose turn lock this mount holds, and is not giving up.
    pub turn_locks: BTreeSet<InodeNo>,
    /// The number of the last request to the service.
    last_request: u64,
    /// Open files for which this mount has tried to become the sole user.
    probes: BTreeMap<InodeNo, NextProbe>,
}

impl AdvisoryLocks {
    /// The files on which this mount has or awaits a lock.
    pub(crate) fn files(&self) -> impl Iterator<Item = InodeNo> {
        self.files.keys().copied()
    }

    pub(crate) fn has_file(&self, ino: InodeNo) -> bool {
        self.files.contains_key(&ino)
    }

    /// Decides a request locally, or says what the caller must do first.
    pub(crate) fn request(
        &mut self,
        request: &LockRequest,
        wait_mode: WaitMode,
        control: Control,
    ) -> Step {
        let ino = InodeNo(request.file);
        if self.is_publishing(ino) {
            return Step::Wait(ino);
        }
        let is_revocable = control >= Control::Exclusive || self.turn_locks.contains(&ino);
        if self.turns.grant(request, wait_mode, is_revocable) {
            return Step::Reply(LockOutcome::Done);
        }
        // An unlock that the service has not seen would cause a false conflict here, or a false
        // deadlock elsewhere.
        let unpublished =
            self.turns.unpublished().find(|(file, by)| *file == ino || *by == request.by);
        if let Some((file, _)) = unpublished {
            let was_publishing =
                std::mem::replace(&mut self.files.entry(file).or_default().publishing, true);
            return if was_publishing { Step::Wait(file) } else { Step::Publish(file) };
        }
        let file = self.files.entry(ino).or_default();
        let is_local = control == Control::Sole
            && file.remote.is_empty()
            && file.local.len() < MAX_LOCAL_RANGES;
        let conflict = file.local.conflicts(request.by, request).next();
        let step = match conflict {
            None if is_local => {
                if wait_mode != WaitMode::Test {
                    file.local.set(request.by, request);
                }
                Step::Reply(LockOutcome::Done)
            }
            Some((_, held)) if is_local && wait_mode != WaitMode::Wait => {
                Step::Reply(LockOutcome::Busy(held))
            }
            _ if !file.local.is_empty() => {
                file.publishing = true;
                Step::Publish(ino)
            }
            _ => {
                self.last_request += 1;
                // An unlock by an owner without locks at the service leaves it without any.
                let may_hold = request.mode.is_some() || file.remote.contains_key(&request.by);
                if may_hold && wait_mode != WaitMode::Test {
                    let remote = file.remote.entry(request.by).or_default();
                    remote.last = self.last_request;
                    remote.in_flight.insert(self.last_request);
                }
                Step::Send(self.last_request)
            }
        };
        self.remove_if_idle(ino);
        step
    }

    /// Records that the service has replied to request `number`, or that the caller has stopped
    /// waiting. An owner is forgotten once its last request has unlocked the whole file.
    pub(crate) fn on_reply(&mut self, request: &LockRequest, number: u64, granted: bool) {
        let ino = InodeNo(request.file);
        let Some(file) = self.files.get_mut(&ino) else { return };
        let Some(remote) = file.remote.get_mut(&request.by) else { return };
        let is_latest = remote.in_flight.remove(&number)
            && remote.in_flight.is_empty()
            && remote.last == number;
        let is_unlocked = granted && request.mode.is_none() && request.stretch == ByteRange::WHOLE;
        if is_unlocked && is_latest {
            file.remote.remove(&request.by);
            self.remove_if_idle(ino);
        }
    }

    /// Ends the turn on `ino`. Returns whether that leaves an unlock to publish.
    pub(crate) fn end_turn(&mut self, ino: InodeNo) -> bool {
        self.turns.end(ino).is_some()
    }

    /// Begins a turn for the granted request `number`, unless its owner has made another since.
    pub(crate) fn begin_turn(&mut self, request: &LockRequest, number: u64) {
        let ino = InodeNo(request.file);
        let remote = self.files.get(&ino).and_then(|file| file.remote.get(&request.by));
        if remote.is_some_and(|remote| remote.last == number && remote.in_flight.len() == 1) {
            self.turns.begin(request);
        }
    }

    /// A file in `range` with unpublished state, and whether the caller must publish it. If not,
    /// another task is doing so.
    pub(crate) fn next_to_publish(&mut self, range: Range<InodeNo>) -> Option<(InodeNo, bool)> {
        let mut files = self.files.range_mut(range);
        let has_unpublished_unlock = |ino| self.turns.unpublished().any(|(file, _)| file == ino);
        let (ino, file) = files.find(|(ino, file)| {
            file.publishing || !file.local.is_empty() || has_unpublished_unlock(**ino)
        })?;
        Some((*ino, !std::mem::replace(&mut file.publishing, true)))
    }

    pub(crate) fn is_publishing(&self, ino: InodeNo) -> bool {
        self.files.get(&ino).is_some_and(|file| file.publishing)
    }

    /// The next request that must be sent to publish the state of `ino`.
    pub(crate) fn next_unpublished(&mut self, ino: InodeNo) -> Option<LockRequest> {
        if let Some(unlock) = self.turns.end(ino) {
            return Some(unlock);
        }
        let (by, Conflict { stretch, mode, process }) =
            self.files.get(&ino)?.local.iter().next()?;
        Some(LockRequest { file: ino.0, by, process, stretch, mode: Some(mode) })
    }

    /// Records that the service has accepted a request from [`Self::next_unpublished`].
    pub(crate) fn on_published(&mut self, request: &LockRequest) {
        let Some(file) = self.files.get_mut(&InodeNo(request.file)) else { return };
        if request.mode.is_none() {
            self.turns.on_unlock_published(InodeNo(request.file), request.by);
            file.remote.remove(&request.by);
            return;
        }
        file.local.set(request.by, &LockRequest { mode: None, ..*request });
        file.remote.entry(request.by).or_default();
    }

    /// Records that publishing has ended, successfully or not.
    pub(crate) fn finish_publishing(&mut self, ino: InodeNo) {
        if let Some(file) = self.files.get_mut(&ino) {
            file.publishing = false;
        }
        self.remove_if_idle(ino);
    }

    /// Whether it is time to try again to become the sole user of `ino`.
    pub(crate) fn is_probe_due(&mut self, ino: InodeNo, now: Time) -> bool {
        let next = self.probes.entry(ino).or_insert(NextProbe { at: now, delay: MIN_PROBE_DELAY });
        assert!(
            (MIN_PROBE_DELAY..=MAX_PROBE_DELAY).contains(&next.delay),
            "a delay is out of bounds"
        );
        let due = next.at <= now;
        if due {
            *next =
                NextProbe { at: now + next.delay, delay: (next.delay * 2).min(MAX_PROBE_DELAY) };
        }
        due
    }

    /// Records the last close of `ino`. Returns whether this mount tried to become its sole user.
    pub(crate) fn on_last_close(&mut self, ino: InodeNo) -> bool {
        self.probes.remove(&ino).is_some()
    }

    /// Whether no lock is held or requested.
    pub(crate) fn is_empty(&self) -> bool {
        self.files.values().all(File::is_idle)
    }

    /// Ends all turns. Returns the files that have something to publish because of that, or that are
    /// being published.
    pub(crate) fn end_turns(&mut self) -> Vec<InodeNo> {
        let is_due =
            |(ino, file): &(&InodeNo, &File)| self.turns.end(**ino).is_some() || file.publishing;
        self.files.iter().filter(is_due).map(|(ino, _)| *ino).collect()
    }

    /// Lists the local locks and the remote owners for a successor. No request may be in flight.
    pub(crate) fn save(&self) -> (Vec<SavedLock>, Vec<SavedOwner>) {
        let (mut locks, mut owners) = (Vec::new(), Vec::new());
        for (&InodeNo(ino), file) in &self.files {
            locks.extend(file.local.iter().map(|(by, held)| SavedLock {
                ino,
                owner: by.0,
                process: held.process,
                first: held.stretch.first(),
                last: held.stretch.last(),
                is_exclusive: held.mode == Mode::Exclusive,
            }));
            owners.extend(file.remote.keys().map(|by| SavedOwner { ino, owner: by.0 }));
        }
        (locks, owners)
    }

    /// The inverse of [`Self::save`].
    pub(crate) fn restore(locks: &[SavedLock], owners: &[SavedOwner]) -> Self {
        let mut files: BTreeMap<InodeNo, File> = BTreeMap::new();
        for request in locks.iter().filter_map(SavedLock::request) {
            files.entry(InodeNo(request.file)).or_default().local.set(request.by, &request);
        }
        for SavedOwner { ino, owner } in owners {
            files.entry(InodeNo(*ino)).or_default().remote.entry(LockOwner(*owner)).or_default();
        }
        Self { files, ..Self::default() }
    }

    fn remove_if_idle(&mut self, ino: InodeNo) {
        if self.files.get(&ino).is_some_and(File::is_idle) {
            self.files.remove(&ino);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INO: InodeNo = InodeNo(7);

    fn request(by: u64, mode: Option<Mode>) -> LockRequest {
        LockRequest { file: INO.0, by: LockOwner(by), process: 1, stretch: ByteRange::WHOLE, mode }
    }

    fn send(locks: &mut AdvisoryLocks, request: &LockRequest) -> u64 {
        match locks.request(request, WaitMode::Try, Control::Shared) {
            Step::Send(number) => number,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn local_locks_are_published_before_a_wait() {
        let mut locks = AdvisoryLocks::default();
        let one = request(1, Some(Mode::Exclusive));
        let two = request(2, Some(Mode::Shared));
        assert_eq!(
            locks.request(&one, WaitMode::Try, Control::Sole),
            Step::Reply(LockOutcome::Done)
        );
        let busy = locks.request(&two, WaitMode::Try, Control::Sole);
        assert!(matches!(busy, Step::Reply(LockOutcome::Busy(_))), "{busy:?}");
        assert_eq!(locks.request(&two, WaitMode::Wait, Control::Sole), Step::Publish(INO));
        assert_eq!(locks.request(&two, WaitMode::Try, Control::Sole), Step::Wait(INO));
        assert_eq!(locks.next_unpublished(INO), Some(one));
        locks.on_published(&one);
        locks.finish_publishing(INO);
        assert!(matches!(locks.request(&two, WaitMode::Wait, Control::Sole), Step::Send(_)));
    }

    #[test]
    fn locking_is_local_again_after_unlock() {
        let mut locks = AdvisoryLocks::default();
        let lock = request(1, Some(Mode::Shared));
        let unlock = request(1, None);
        let lock_number = send(&mut locks, &lock);
        // Another thread of the process unlocks before the reply. The service decides the order.
        let unlock_number = send(&mut locks, &unlock);
        locks.on_reply(&unlock, unlock_number, true);
        locks.on_reply(&lock, lock_number, true);
        let unlock_number = send(&mut locks, &unlock);
        assert!(matches!(
            locks.request(&request(2, None), WaitMode::Try, Control::Sole),
            Step::Send(_)
        ));
        locks.on_reply(&unlock, unlock_number, true);
        assert!(locks.files.is_empty());
        assert_eq!(
            locks.request(&lock, WaitMode::Try, Control::Sole),
            Step::Reply(LockOutcome::Done)
        );
        // Only one task publishes a file's locks.
        assert_eq!(locks.next_to_publish(INO..InodeNo(8)), Some((INO, true)));
        assert_eq!(locks.next_to_publish(INO..InodeNo(8)), Some((INO, false)));
        assert_eq!(locks.next_to_publish(InodeNo(8)..InodeNo(9)), None);
    }

    #[test]
    fn requests_of_ten_years_match_their_replies() {
        let lock = request(1, Some(Mode::Shared));
        let unlock = request(1, None);
        for last_request in crate::state::LARGE_COUNTS {
            let mut locks = AdvisoryLocks { last_request, ..AdvisoryLocks::default() };
            let numbers = [&unlock, &lock, &unlock].map(|request| send(&mut locks, request));
            assert_eq!(numbers, [1, 2, 3].map(|count| last_request + count));
            locks.on_reply(&unlock, numbers[0], true);
            locks.on_reply(&lock, numbers[1], true);
            assert!(!locks.is_empty());
            locks.on_reply(&unlock, numbers[2], true);
            assert!(locks.is_empty());
        }
    }

    #[test]
    fn delay_between_probes_stops_growing() {
        let mut locks = AdvisoryLocks::default();
        let is_due =
            |second: &u64| locks.is_probe_due(INO, Time::ZERO + Duration::from_secs(*second));
        let probes: Vec<u64> = (0..400).filter(is_due).collect();
        assert_eq!(probes, [0, 3, 9, 21, 45, 93, 189, 289, 389]);
    }
}
