//! Records the open files through which each lock owner has requested advisory locks, so that a
//! close knows which locks end. The locks themselves are in the lock service.
//!
//! POSIX locks end at any close by their process, which the kernel reports synchronously with
//! FLUSH. flock and OFD locks end with their open file, reported by a RELEASE that `close` does not
//! wait for. The kernel does not mark OFD locks, but FLUSH has removed a process's records by the
//! time of RELEASE, so the records that remain belong to the open file.

use std::{
    collections::BTreeMap,
    ops::RangeInclusive,
    pin::pin,
    sync::atomic::{AtomicU64, Ordering},
};

use fs::LockOwner;
use fuse::Ino;
use parking_lot::Mutex;
use tokio::sync::Notify;
use world::Time;

use crate::saved::SavedLockRecord;

/// A lock owner's use of one open file.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Key {
    pub(crate) ino: Ino,
    pub(crate) by: LockOwner,
    pub(crate) handle: u64,
}

#[derive(Default)]
struct Record {
    /// The number of lock requests in flight.
    in_flight: u32,
    /// Whether the owner probably holds a lock. Never used to skip an unlock.
    held: bool,
    /// When a descriptor of the open file was last closed. A RELEASE may follow.
    closed: Option<Time>,
    /// RELEASE has arrived, and the locks are being released.
    releasing: bool,
}

#[derive(Default)]
pub(crate) struct Records(BTreeMap<Key, Record>);

fn of_file(ino: Ino) -> RangeInclusive<Key> {
    *of_owner(ino, LockOwner(0)).start()..=*of_owner(ino, LockOwner(u64::MAX)).end()
}

fn of_owner(ino: Ino, by: LockOwner) -> RangeInclusive<Key> {
    Key { ino, by, handle: 0 }..=Key { ino, by, handle: u64::MAX }
}

impl Records {
    pub(crate) fn is_held(&self, key: Key) -> bool {
        self.0.get(&key).is_some_and(|record| record.held)
    }

    pub(crate) fn set_held(&mut self, key: Key, held: bool) {
        if let Some(record) = self.0.get_mut(&key) {
            record.held = held;
        }
    }

    /// The open files through which `by` is requesting a lock on `ino`.
    pub(crate) fn requesters(&self, ino: Ino, by: LockOwner) -> Vec<Key> {
        let records = self.0.range(of_owner(ino, by));
        records.filter(|(_, record)| record.in_flight > 0).map(|(key, _)| *key).collect()
    }

    /// Notes that a session has ended with all its locks. Returns the handles through which they
    /// were taken, for the files that `had_locks` accepts.
    pub(crate) fn take_held(&mut self, had_locks: impl Fn(Ino) -> bool) -> BTreeMap<u64, Ino> {
        let take = |(key, record): (&Key, &mut Record)| {
            (std::mem::take(&mut record.held) && had_locks(key.ino))
                .then_some((key.handle, key.ino))
        };
        self.0.iter_mut().filter_map(take).collect()
    }

    /// The open files of `ino` whose locks may be about to end: those with a close after `since`.
    pub(crate) fn closing(&self, ino: Ino, since: Time) -> impl Iterator<Item = Key> {
        let is_closing = move |record: &Record| {
            record.releasing || (record.held && record.closed.is_some_and(|closed| closed > since))
        };
        self.0
            .range(of_file(ino))
            .filter(move |(_, record)| is_closing(record))
            .map(|(key, _)| *key)
    }

    pub(crate) fn is_releasing(&self, ino: Ino, by: LockOwner) -> bool {
        self.0.range(of_owner(ino, by)).any(|(_, record)| record.releasing)
    }

    pub(crate) fn has_requests(&self, ino: Ino, handle: u64) -> bool {
        self.0.range(of_file(ino)).any(|(key, record)| key.handle == handle && record.in_flight > 0)
    }

    /// A process closed a descriptor of the file. Returns whether it may have had locks. A request
    /// of another thread keeps its record, since it may be granted after the close.
    pub(crate) fn close_by(&mut self, ino: Ino, by: LockOwner) -> bool {
        let keys: Vec<Key> = self.0.range(of_owner(ino, by)).map(|(key, _)| *key).collect();
        for key in &keys {
            if self.0.get(key).is_some_and(|record| record.in_flight == 0) {
                self.0.remove(key);
            }
        }
        !keys.is_empty()
    }

    /// A descriptor of an open file was closed, perhaps the last one.
    pub(crate) fn note_close(&mut self, ino: Ino, handle: u64, now: Time) {
        for (_, record) in self.0.range_mut(of_file(ino)).filter(|(key, _)| key.handle == handle) {
            record.closed = Some(now);
        }
    }

    /// An open file is gone. Returns the owners whose locks end with it; an owner that has also
    /// locked through another open file keeps its locks.
    pub(crate) fn begin_release(&mut self, ino: Ino, handle: u64) -> Vec<Key> {
        let keys = self.0.range(of_file(ino)).map(|(key, _)| *key);
        let mut keys: Vec<Key> = keys.filter(|key| key.handle == handle).collect();
        keys.retain(|key| {
            self.0.remove(key);
            let is_last = self.0.range(of_owner(ino, key.by)).next().is_none();
            if is_last {
                self.0.insert(*key, Record { releasing: true, ..Record::default() });
            }
            is_last
        });
        keys
    }
}

/// The advisory lock bookkeeping of a mount. Also allocates file handles.
#[derive(Default)]
pub(crate) struct LockOwners {
    handles: AtomicU64,
    pub(crate) records: Mutex<Records>,
    changed: Notify,
}

/// A lock request in flight.
pub(crate) struct RequestGuard<'a>(&'a LockOwners, Key);

impl Drop for RequestGuard<'_> {
    fn drop(&mut self) {
        if let Some(record) = self.0.records.lock().0.get_mut(&self.1) {
            record.in_flight -= 1;
        }
        self.0.changed.notify_waiters();
    }
}

impl LockOwners {
    /// Allocates an unused file handle.
    pub(crate) fn next_handle(&self) -> u64 {
        self.handles.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// The last handle that was allocated, and the records. No request may be in flight.
    pub(crate) fn save(&self) -> (u64, Vec<SavedLockRecord>) {
        let save = |(key, record): (&Key, &Record)| SavedLockRecord {
            ino: key.ino.0,
            owner: key.by.0,
            handle: key.handle,
            held: record.held,
            closed: record.closed.map(|time| time.0),
        };
        (self.handles.load(Ordering::Relaxed), self.records.lock().0.iter().map(save).collect())
    }

    /// The inverse of [`Self::save`].
    pub(crate) fn restore(&self, last_handle: u64, records: &[SavedLockRecord]) {
        let restore = |saved: &SavedLockRecord| {
            let key = Key { ino: Ino(saved.ino), by: LockOwner(saved.owner), handle: saved.handle };
            (key, Record { held: saved.held, closed: saved.closed.map(Time), ..Record::default() })
        };
        self.handles.store(last_handle, Ordering::Relaxed);
        *self.records.lock() = Records(records.iter().map(restore).collect());
    }

    pub(crate) fn begin_request(&self, key: Key) -> RequestGuard<'_> {
        self.records.lock().0.entry(key).or_default().in_flight += 1;
        RequestGuard(self, key)
    }

    /// Completes [`Records::begin_release`] for one owner.
    pub(crate) fn end_release(&self, key: Key) {
        self.records.lock().0.remove(&key);
        self.changed.notify_waiters();
    }

    /// Waits while `condition` holds. It is checked again after each request and each release.
    pub(crate) async fn wait_while(&self, condition: impl Fn(&Records) -> bool) {
        if !condition(&self.records.lock()) {
            return;
        }
        loop {
            let mut changed = pin!(self.changed.notified());
            changed.as_mut().enable();
            if !condition(&self.records.lock()) {
                return;
            }
            changed.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use fs::LockOwner;
    use fuse::Ino;

    use super::{Key, LockOwners};
    use crate::descriptors::{DIRECT, WRITABLE};

    const FILE: Ino = Ino(7);

    fn key(by: u64, handle: u64) -> Key {
        Key { ino: FILE, by: LockOwner(by), handle }
    }

    #[test]
    fn handles_of_ten_years_leave_the_flags_alone() {
        let last = 1_000_000 * 3600 * 24 * 3653;
        let owners = LockOwners { handles: last.into(), ..LockOwners::default() };
        let handle = owners.next_handle();
        assert!(handle > last && handle & (DIRECT | WRITABLE) == 0);
    }

    #[test]
    fn release_spares_owners_with_other_files() {
        let owners = LockOwners::default();
        for key in [key(1, 10), key(1, 11), key(2, 10), key(3, 11)] {
            drop(owners.begin_request(key));
        }
        assert_eq!(owners.records.lock().begin_release(FILE, 10), [key(2, 10)]);
        assert!(owners.records.lock().is_releasing(FILE, LockOwner(2)));
        owners.end_release(key(2, 10));
        assert_eq!(owners.records.lock().begin_release(FILE, 11), [key(1, 11), key(3, 11)]);
    }

    #[test]
    fn late_grant_ends_at_the_next_close() {
        let owners = LockOwners::default();
        let request = owners.begin_request(key(1, 10));
        assert!(owners.records.lock().close_by(FILE, LockOwner(1)));
        drop(request);
        assert!(owners.records.lock().close_by(FILE, LockOwner(1)));
        assert!(!owners.records.lock().close_by(FILE, LockOwner(1)));
    }
}
