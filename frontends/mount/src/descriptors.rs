//! The open descriptors of a mount, and the errors that a lost session leaves behind.
//!
//! A descriptor that has lost changes, advisory locks or its file fails until it is closed. A
//! program may also sync through a descriptor that it opens later, as PostgreSQL does, so the next
//! `fsync` of each changed file fails once, and so does the next sync of the whole mount.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::atomic::{AtomicBool, Ordering},
};

use fuse::{Errno, Ino, Result};
use parking_lot::Mutex;
use world::Wall;

use crate::status::{LossKind, Losses, LostFile};

/// An inode and one of its handles.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct OpenFile {
    pub(crate) ino: Ino,
    pub(crate) handle: u64,
}

impl From<(Ino, u64)> for OpenFile {
    fn from((ino, handle): (Ino, u64)) -> Self {
        Self { ino, handle }
    }
}

/// An inode that has lost changes, and a directory whose tree contains that inode.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LossInTree {
    pub(crate) directory: Ino,
    pub(crate) lost: Ino,
}

/// The generation of an inode, if it is known.
type Generation = Option<u64>;

/// Set in the handle of a file that uses direct I/O. The open flags cannot be used for this,
/// because `fcntl` can change them.
pub(crate) const DIRECT: u64 = 1 << 63;
/// Set in the handle of a file that was opened for writing.
pub(crate) const WRITABLE: u64 = 1 << 62;
/// Set in the handle of a file that was opened without `O_SYNC` and `O_DSYNC`, unless by an earlier
/// release.
pub(crate) const NOT_SYNCHRONOUS: u64 = 1 << 61;

/// The number of affected files that are remembered for [`Losses::files`].
const MAX_LISTED_FILES: usize = 1000;

/// What one session has lost.
#[derive(Default)]
pub(crate) struct SessionLoss {
    /// The inodes with lost changes.
    pub(crate) changes: BTreeMap<Ino, Generation>,
    /// The new entries of [`Table::losses_below`].
    pub(crate) below: BTreeMap<LossInTree, Generation>,
    /// The handles through which lost advisory locks were taken.
    pub(crate) lock_handles: BTreeSet<u64>,
    /// The open inodes that no longer exist.
    pub(crate) deleted: BTreeSet<Ino>,
}

impl SessionLoss {
    fn fault_of(&self, handle: u64, ino: Ino) -> Option<LossKind> {
        if self.deleted.contains(&ino) {
            Some(LossKind::Deleted)
        } else if handle & WRITABLE != 0 && self.changes.contains_key(&ino) {
            Some(LossKind::Changes)
        } else {
            self.lock_handles.contains(&handle).then_some(LossKind::Locks)
        }
    }
}

#[derive(Default)]
struct Table {
    /// The inode of each open handle.
    open: BTreeMap<u64, Ino>,
    /// The open handles that fail, by inode and handle.
    faults: BTreeMap<OpenFile, LossKind>,
    /// The entries of [`SessionLoss::changes`] that no `fsync` has reported.
    unreported: BTreeMap<Ino, Generation>,
    /// Each with the generation of its directory.
    losses_below: BTreeMap<LossInTree, Generation>,
    /// Changes were lost, and no tool has reported that.
    has_unreported_loss: bool,
    /// `syncfs` has failed for that loss. This is no report, because `sync(2)` discards the error.
    has_failed_syncfs: bool,
    /// For the handles that were opened in the previous session, and are added late.
    last_loss: SessionLoss,
    files: VecDeque<(Ino, LostFile)>,
    total_files: u64,
    sessions: u64,
}

impl Table {
    fn faults_of(&self, ino: Ino) -> impl Iterator<Item = (u64, LossKind)> {
        let faults =
            self.faults.range(OpenFile { ino, handle: 0 }..=OpenFile { ino, handle: u64::MAX });
        faults.map(|(file, kind)| (file.handle, *kind))
    }

    /// Counts the loss of `ino` as reported, and returns it.
    fn report(&mut self, ino: Ino) -> Option<Generation> {
        let lost = self.unreported.remove(&ino)?;
        if self.unreported.is_empty() {
            self.losses_below.clear();
        }
        Some(lost)
    }

    fn add_fault(&mut self, ino: Ino, handle: u64, kind: LossKind) {
        let fault = self.faults.entry(OpenFile { ino, handle }).or_insert(kind);
        *fault = kind.max(*fault);
    }
}

/// The open descriptors of a mount.
#[derive(Default)]
pub(crate) struct Descriptors {
    table: Mutex<Table>,
    /// Set by the first loss. Until then, no check takes the mutex.
    has_lost: AtomicBool,
}

impl Descriptors {
    /// Adds an open handle. `is_late` means that its session has been replaced since the open.
    pub(crate) fn add(&self, ino: Ino, handle: u64, is_late: bool) {
        let mut table = self.table.lock();
        let earlier = table.open.insert(handle, ino);
        assert_eq!(earlier, None, "handle {handle:#x} is in use");
        if is_late && let Some(kind) = table.last_loss.fault_of(handle, ino) {
            table.add_fault(ino, handle, kind);
        }
    }

    /// Removes a handle. Returns whether the file system counts it as open.
    pub(crate) fn remove(&self, ino: Ino, handle: u64) -> bool {
        let mut table = self.table.lock();
        table.open.remove(&handle);
        table.faults.remove(&OpenFile { ino, handle }) != Some(LossKind::Deleted)
    }

    /// Whether a handle can write to `ino` through the page cache. Searches all handles.
    pub(crate) fn has_buffered_writer(&self, ino: Ino) -> bool {
        let table = self.table.lock();
        table.open.range(WRITABLE..DIRECT).any(|(_, open)| *open == ino)
    }

    fn after_loss<T>(&self, read: impl FnOnce(&mut Table) -> T) -> Option<T> {
        self.has_lost.load(Ordering::Acquire).then(|| read(&mut self.table.lock()))
    }

    /// Fails if `handle` has lost something.
    pub(crate) fn check(&self, ino: Ino, handle: u64) -> Result<()> {
        let has_fault =
            self.after_loss(|table| table.faults.contains_key(&OpenFile { ino, handle }));
        if has_fault == Some(true) { Err(Errno::IO) } else { Ok(()) }
    }

    /// Whether any handle of `ino` fails.
    pub(crate) fn has_faults(&self, ino: Ino) -> bool {
        self.after_loss(|table| table.faults_of(ino).next().is_some()) == Some(true)
    }

    /// Fails unless pages of a mapping may be written. The kernel sends them under any writable
    /// handle of the inode, so one that is intact suffices.
    pub(crate) fn check_mapped_write(&self, ino: Ino, handle: u64) -> Result<()> {
        let is_refused =
            self.after_loss(|table| match table.faults.get(&OpenFile { ino, handle }) {
                None => false,
                Some(LossKind::Deleted) => true,
                Some(_) => !table.open.iter().any(|(other, of)| {
                    *of == ino
                        && other & WRITABLE != 0
                        && !table.faults.contains_key(&OpenFile { ino, handle: *other })
                }),
            });
        if is_refused == Some(true) { Err(Errno::IO) } else { Ok(()) }
    }

    /// Whether any file has lost changes that were not reported.
    pub(crate) fn has_unreported(&self) -> bool {
        self.after_loss(|table| !table.unreported.is_empty()) == Some(true)
    }

    /// Whether the file has lost changes that were not reported.
    pub(crate) fn is_unreported(&self, ino: Ino, generation: Generation) -> bool {
        let lost = self.after_loss(|table| table.unreported.get(&ino).copied()).flatten();
        lost.is_some_and(|lost| may_be_same_file(lost, generation))
    }

    /// As [`Self::is_unreported`], and counts the loss as reported.
    pub(crate) fn take_unreported(
        &self,
        ino: Ino,
        generation: impl FnOnce() -> Generation,
    ) -> bool {
        let lost = self.after_loss(|table| table.report(ino)).flatten();
        lost.is_some_and(|lost| may_be_same_file(lost, generation()))
    }

    /// Whether the tree of `directory` has lost changes that were not reported. True only once.
    pub(crate) fn take_loss_below(&self, directory: Ino, generation: Generation) -> bool {
        let Table { losses_below, unreported, .. } = &mut *self.table.lock();
        let key = |lost| LossInTree { directory, lost: Ino(lost) };
        let losses = losses_below.extract_if(key(0)..=key(u64::MAX), |_, _| true);
        let current = losses.filter(|(loss, of_directory)| {
            unreported.contains_key(&loss.lost) && may_be_same_file(*of_directory, generation)
        });
        current.count() > 0
    }

    /// As [`Self::take_unreported`], for the whole mount.
    pub(crate) fn take_unreported_loss(&self) -> bool {
        self.after_loss(|table| std::mem::take(&mut table.has_unreported_loss)) == Some(true)
    }

    pub(crate) fn has_unreported_loss(&self) -> bool {
        self.after_loss(|table| table.has_unreported_loss) == Some(true)
    }

    /// Fails once for each unreported loss.
    pub(crate) fn check_syncfs(&self) -> Result<()> {
        let is_new = self.after_loss(|table| {
            table.has_unreported_loss && !std::mem::replace(&mut table.has_failed_syncfs, true)
        });
        if is_new == Some(true) { Err(Errno::IO) } else { Ok(()) }
    }

    /// Makes the affected descriptors fail. Returns the affected inodes.
    pub(crate) fn apply(&self, loss: &SessionLoss) -> BTreeMap<Ino, LossKind> {
        let mut table = self.table.lock();
        let mut affected: BTreeMap<Ino, LossKind> =
            loss.changes.keys().map(|ino| (*ino, LossKind::Changes)).collect();
        let fault =
            |(handle, ino): (&u64, &Ino)| Some((*ino, *handle, loss.fault_of(*handle, *ino)?));
        for (ino, handle, kind) in table.open.iter().filter_map(fault).collect::<Vec<_>>() {
            table.add_fault(ino, handle, kind);
            let worst = affected.entry(ino).or_insert(kind);
            *worst = kind.max(*worst);
        }
        let Table { losses_below, unreported, .. } = &mut *table;
        losses_below.retain(|loss, _| unreported.contains_key(&loss.lost));
        losses_below.extend(&loss.below);
        unreported.extend(&loss.changes);
        table.has_unreported_loss |= !loss.changes.is_empty();
        table.has_failed_syncfs &= loss.changes.is_empty();
        self.has_lost.fetch_or(!affected.is_empty() || !loss.deleted.is_empty(), Ordering::AcqRel);
        affected
    }

    /// Completes the replacement of a session, which has affected `count` files.
    pub(crate) fn end_session(&self, loss: SessionLoss, count: usize) {
        let mut table = self.table.lock();
        table.last_loss = loss;
        table.sessions += u64::from(count > 0);
    }

    /// Lists an affected file. Returns `false` if it is listed for the same time already.
    pub(crate) fn list(&self, ino: Ino, path: String, kind: LossKind, at: Wall) -> bool {
        let mut table = self.table.lock();
        let is_same = |(listed, file): &(Ino, LostFile)| {
            *listed == ino && file.kind == kind && file.at.seconds == at.seconds
        };
        if table.files.back().is_some_and(is_same) {
            return false;
        }
        if table.files.len() == MAX_LISTED_FILES {
            table.files.pop_front();
        }
        table.files.push_back((ino, LostFile { path, kind, at, is_open: false }));
        table.total_files += 1;
        true
    }

    pub(crate) fn losses(&self) -> Losses {
        let table = self.table.lock();
        let describe = |(ino, file): &(Ino, LostFile)| LostFile {
            is_open: table.faults_of(*ino).next().is_some(),
            ..file.clone()
        };
        Losses {
            failed_descriptors: table.faults.len() as u64,
            files: table.files.iter().map(describe).collect(),
            total_files: table.total_files,
            sessions: table.sessions,
        }
    }

    /// The state to pass to a new daemon.
    pub(crate) fn export(&self) -> DescriptorTable {
        let table = self.table.lock();
        let handle = |(handle, ino): (&u64, &Ino)| {
            let fault = table
                .faults
                .get(&OpenFile { ino: *ino, handle: *handle })
                .map_or(0, |kind| encode_kind(*kind));
            OpenHandle { handle: *handle, ino: ino.0, fault }
        };
        let error = |(ino, generation): (&Ino, &Generation)| UnreportedError {
            ino: ino.0,
            generation: *generation,
        };
        let file = |(ino, file): &(Ino, LostFile)| ListedFile {
            ino: ino.0,
            path: file.path.clone(),
            kind: encode_kind(file.kind),
            seconds: file.at.seconds,
        };
        let below = |(loss, &generation): (&LossInTree, _)| LossBelow {
            directory: loss.directory.0,
            generation,
            lost: loss.lost.0,
        };
        DescriptorTable {
            losses_below: table.losses_below.iter().map(below).collect(),
            handles: table.open.iter().map(handle).collect(),
            unreported: table.unreported.iter().map(error).collect(),
            has_unreported_loss: table.has_unreported_loss,
            has_failed_syncfs: table.has_failed_syncfs,
            files: table.files.iter().map(file).collect(),
            total_files: table.total_files,
            sessions: table.sessions,
        }
    }

    /// Replaces the state with that of the previous daemon.
    pub(crate) fn import(&self, from: DescriptorTable) {
        let fault = |it: &OpenHandle| {
            Some((OpenFile { ino: Ino(it.ino), handle: it.handle }, decode_kind(it.fault)?))
        };
        let file = |it: ListedFile| {
            let (kind, at) = (decode_kind(it.kind)?, Wall { seconds: it.seconds, nanos: 0 });
            Some((Ino(it.ino), LostFile { path: it.path, kind, at, is_open: false }))
        };
        self.has_lost.store(from.total_files > 0, Ordering::Release);
        let below = |it: &LossBelow| {
            (LossInTree { directory: Ino(it.directory), lost: Ino(it.lost) }, it.generation)
        };
        *self.table.lock() = Table {
            losses_below: from.losses_below.iter().map(below).collect(),
            open: from.handles.iter().map(|it| (it.handle, Ino(it.ino))).collect(),
            faults: from.handles.iter().filter_map(fault).collect(),
            unreported: from.unreported.iter().map(|it| (Ino(it.ino), it.generation)).collect(),
            has_unreported_loss: from.has_unreported_loss,
            has_failed_syncfs: from.has_failed_syncfs,
            last_loss: SessionLoss::default(),
            files: from.files.into_iter().filter_map(file).collect(),
            total_files: from.total_files,
            sessions: from.sessions,
        };
    }
}

/// Compares two generations of one inode number, either of which may be unknown.
fn may_be_same_file(one: Generation, other: Generation) -> bool {
    one.zip(other).is_none_or(|(one, other)| one == other)
}

/// The encoded form of [`Descriptors`].
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct DescriptorTable {
    #[prost(message, repeated, tag = "1")]
    handles: Vec<OpenHandle>,
    #[prost(message, repeated, tag = "2")]
    unreported: Vec<UnreportedError>,
    #[prost(bool, tag = "3")]
    has_unreported_loss: bool,
    #[prost(message, repeated, tag = "4")]
    files: Vec<ListedFile>,
    #[prost(uint64, tag = "5")]
    total_files: u64,
    #[prost(uint64, tag = "6")]
    sessions: u64,
    #[prost(message, repeated, tag = "7")]
    losses_below: Vec<LossBelow>,
    #[prost(bool, tag = "8")]
    has_failed_syncfs: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
struct LossBelow {
    #[prost(uint64, tag = "1")]
    directory: u64,
    #[prost(uint64, optional, tag = "2")]
    generation: Option<u64>,
    #[prost(uint64, tag = "3")]
    lost: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct OpenHandle {
    #[prost(uint64, tag = "1")]
    handle: u64,
    #[prost(uint64, tag = "2")]
    ino: u64,
    /// Zero if the handle is intact.
    #[prost(uint32, tag = "3")]
    fault: u32,
}

#[derive(Clone, PartialEq, prost::Message)]
struct UnreportedError {
    #[prost(uint64, tag = "1")]
    ino: u64,
    #[prost(uint64, optional, tag = "2")]
    generation: Option<u64>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct ListedFile {
    #[prost(uint64, tag = "1")]
    ino: u64,
    #[prost(string, tag = "2")]
    path: String,
    #[prost(uint32, tag = "3")]
    kind: u32,
    #[prost(int64, tag = "4")]
    seconds: i64,
}

const fn encode_kind(kind: LossKind) -> u32 {
    match kind {
        LossKind::Locks => 1,
        LossKind::Changes => 2,
        LossKind::Deleted => 3,
    }
}

const fn decode_kind(number: u32) -> Option<LossKind> {
    match number {
        0 => None,
        1 => Some(LossKind::Locks),
        3 => Some(LossKind::Deleted),
        _ => Some(LossKind::Changes),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: Ino = Ino(7);

    fn after_lost_changes() -> Descriptors {
        let descriptors = Descriptors::default();
        descriptors.add(FILE, 1, false);
        descriptors.add(FILE, 2 | WRITABLE, false);
        let loss = SessionLoss { changes: [(FILE, Some(5))].into(), ..SessionLoss::default() };
        assert_eq!(descriptors.apply(&loss), BTreeMap::from([(FILE, LossKind::Changes)]));
        descriptors.list(FILE, "/file".into(), LossKind::Changes, Wall { seconds: 9, nanos: 0 });
        descriptors.end_session(loss, 1);
        descriptors
    }

    fn loss_below(directory: u64, lost: Ino) -> SessionLoss {
        let changes = [(lost, Some(5))].into();
        let below = [(LossInTree { directory: Ino(directory), lost }, Some(1))].into();
        SessionLoss { changes, below, ..SessionLoss::default() }
    }

    #[test]
    fn lost_changes_fail_only_earlier_writers() {
        let descriptors = after_lost_changes();
        descriptors.add(FILE, 3 | WRITABLE, true);
        assert!(descriptors.check_mapped_write(FILE, 2 | WRITABLE).is_err());
        descriptors.add(FILE, 4 | WRITABLE, false);
        assert!(descriptors.check_mapped_write(FILE, 2 | WRITABLE).is_ok());
        let works = [1, 2 | WRITABLE, 3 | WRITABLE, 4 | WRITABLE]
            .map(|handle| descriptors.check(FILE, handle).is_ok());
        assert_eq!(works, [true, false, false, true]);
    }

    #[test]
    fn loss_is_reported_once_and_not_for_a_new_file() {
        let descriptors = after_lost_changes();
        assert!(descriptors.take_unreported(FILE, || Some(5)));
        assert!(!descriptors.take_unreported(FILE, || Some(5)));
        assert!(!after_lost_changes().take_unreported(FILE, || Some(6)));
    }

    #[test]
    fn reported_loss_guards_no_directory() {
        let descriptors = after_lost_changes();
        descriptors.apply(&loss_below(2, FILE));
        descriptors.apply(&loss_below(3, Ino(8)));
        assert!(descriptors.take_unreported(FILE, || None));
        // The file loses changes again, in another directory.
        descriptors.apply(&loss_below(4, FILE));
        assert!(!descriptors.take_loss_below(Ino(2), None));
        assert_eq!(descriptors.export().losses_below.len(), 2);
        assert!([FILE, Ino(8)].iter().all(|ino| descriptors.take_unreported(*ino, || None)));
        assert_eq!(descriptors.export().losses_below, []);
    }

    #[test]
    fn import_restores_an_export() {
        let (old, new) = (after_lost_changes(), Descriptors::default());
        old.apply(&loss_below(2, FILE));
        old.apply(&loss_below(3, FILE));
        new.import(old.export());
        assert_eq!((new.export(), new.losses()), (old.export(), old.losses()));
        assert!(new.check(FILE, 2 | WRITABLE).is_err());
        assert!(new.take_loss_below(Ino(2), Some(1)));
        assert!(!new.take_loss_below(Ino(3), Some(2)), "the number was reused");
    }
}
