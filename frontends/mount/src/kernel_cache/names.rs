//! A record of the names in the kernel's name cache, and the policy for their lifetimes.
//!
//! A revocation does not remove names from the kernel. It marks the directory *unverified* and
//! invalidates the directory's attributes. The kernel must fetch those attributes before it
//! resolves any name in the directory, and that request compares the recorded names with the
//! directory and removes the ones that changed (`docs/internals/kernel-caches.md#names`).
//!
//! Comparing every name would make a new file in a large directory cost seconds. So while the
//! directory's [`RemovalStamp`] is unchanged, only the *suspects* are compared: the absent names, and
//! the names that were not recorded under the directory's lock.
//!
//! Invariant: every name that the kernel may still trust has a record with its target and a
//! deadline. A name that cannot be recorded gets a lifetime of zero. Time is an argument.

#[cfg(test)]
mod tests;
pub(crate) mod walks;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use fs::{FileId, InodeNo, RemovalStamp};
use fuse::{Ino, Kind};
use smallvec::SmallVec;
use world::Time;

use crate::{
    bug::Bug,
    convert::kind_out,
    kernel_cache::timing::{CONTENTION_PERIOD, NAME_RETENTION, REPLY_DELAY},
    saved::{SavedDirectory, SavedName},
};

/// The lifetime of a name that gets no [long one](crate::kernel_cache::lifetimes). A changed name that cannot be
/// removed has timed out by then.
pub(crate) const SHORT_LIFETIME: Duration = Duration::from_secs(3);
/// After two revocations within this time, a directory caches no further names of files for as long.
/// Each revocation makes the mount verify all names that came from loans.
const BUSY_PERIOD: Duration = Duration::from_millis(200);
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// How often a sweep visits records that are not due, to find those of forgotten inodes.
const VISIT_INTERVAL: Duration = Duration::from_secs(30);
/// After a verification has compared more names, the directory caches none while it keeps changing.
const MAX_COMPARED: usize = 4096;
/// Long lifetimes are given while the records take less than the cache size divided by this value.
const CACHE_DIVISOR: u64 = 16;
/// The further records for short lifetimes. Names of directories may use as many again.
const MAX_RECORDS: usize = 100_000;
/// Approximate bytes of memory for a record, and for a directory.
const RECORD_COST: usize = 176;
const DIRECTORY_COST: usize = 768;

/// The numbers of the file types in a saved name.
const FILE_TYPES: [(u32, Kind); 7] = [
    (1, Kind::Pipe),
    (2, Kind::CharDevice),
    (4, Kind::Directory),
    (6, Kind::BlockDevice),
    (8, Kind::File),
    (10, Kind::Symlink),
    (12, Kind::Socket),
];

/// What a name resolves to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    Absent,
    Inode(FileId, Kind),
}

impl Target {
    pub(crate) fn of(file: &fs::Attributes) -> Self {
        Self::Inode(file.into(), kind_out(file.kind))
    }

    /// What a directory entry has of it.
    pub(crate) const fn entry(self) -> Option<(InodeNo, Kind)> {
        if let Self::Inode(file, kind) = self { Some((file.ino, kind)) } else { None }
    }

    pub(crate) const fn is_directory(self) -> bool {
        matches!(self, Self::Inode(_, Kind::Directory))
    }
}

/// One name in the kernel's cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    pub(crate) target: Target,
    /// When the latest reply for the name was sent.
    pub(crate) replied: Time,
    /// When the kernel stops trusting the name.
    pub(crate) deadline: Time,
}

impl Record {
    fn is_long(&self, now: Time) -> bool {
        self.deadline > now + SHORT_LIFETIME + REPLY_DELAY
    }

    /// Whether the kernel has applied the reply. One that it applies late would undo an expiry.
    fn is_settled(&self, now: Time) -> bool {
        now >= self.replied + SHORT_LIFETIME + NAME_RETENTION
    }

    fn save(&self, name: &[u8]) -> SavedName {
        let (ino, generation, file_type) = match self.target {
            Target::Absent => (0, 0, 0),
            Target::Inode(file, kind) => (
                file.ino.0,
                file.generation,
                FILE_TYPES.iter().find(|it| it.1 == kind).map_or(0, |it| it.0),
            ),
        };
        let (replied, deadline) = (self.replied.0, self.deadline.0);
        SavedName { name: name.to_vec(), ino, generation, file_type, replied, deadline }
    }

    fn restore(saved: &SavedName) -> Self {
        let kind = FILE_TYPES.iter().find(|it| it.0 == saved.file_type);
        let file = FileId { ino: InodeNo(saved.ino), generation: saved.generation };
        let target = kind.map_or(Target::Absent, |it| Target::Inode(file, it.1));
        Self { target, replied: Time(saved.replied), deadline: Time(saved.deadline) }
    }
}

/// A reply that resolves one name.
#[derive(Clone, Copy)]
pub(crate) struct Reply<'a> {
    pub(crate) directory: Ino,
    pub(crate) name: &'a [u8],
    pub(crate) target: Target,
    /// When the request arrived.
    pub(crate) received: Time,
    /// The remaining time of the lease, which limits a short lifetime.
    pub(crate) lease: Duration,
    /// The long lifetime, if the name may have one.
    pub(crate) long: Option<Duration>,
    /// The directory's stamp, if this mount holds its lock.
    pub(crate) stamp: Option<RemovalStamp>,
}

/// Most names are stored inline. An allocation for each would outlive the cached data around it, and
/// leave gaps that are too small for a page.
pub(crate) type Name = SmallVec<u8, 40>;

/// Some names of one directory.
pub(crate) type Records = Vec<(Name, Record)>;

/// Identifies the event that has last made a directory unverified.
#[derive(Clone, Copy)]
pub(crate) struct Revision(u64);

/// The result of comparing some of a directory's records with the directory.
#[derive(Default)]
pub(crate) struct Compared {
    pub(crate) changed: Records,
    pub(crate) unchanged: Records,
}

#[derive(Default)]
struct Directory {
    names: BTreeMap<Name, Record>,
    /// Contains the keys of `names` for which `stamp` proves nothing.
    suspects: BTreeSet<Name>,
    /// The directory had all other `names` when it had this stamp.
    stamp: Option<RemovalStamp>,
    /// Set while `names` may differ from the directory: the table's revision at that event.
    unverified: Option<u64>,
    revoked: Option<Time>,
    /// The latest change through this mount.
    modified: Option<Time>,
    contended_until: Time,
    busy_until: Time,
    /// When a sweep must visit `names`.
    next_visit: Time,
    verification: Verification,
}

/// Serializes the verifications of a directory, so that a blocked one occupies one notifier thread.
/// Holds the time at which one last failed to remove its names.
pub(crate) type Verification = Arc<tokio::sync::Mutex<Time>>;

/// The names that the kernel caches, by directory.
pub(crate) struct Names {
    directories: BTreeMap<u64, Directory>,
    /// An upper bound of the number of records; exact after a sweep.
    records: usize,
    /// The number of records from which names get no long lifetime.
    long_limit: usize,
    /// Unset if no name has a long lifetime.
    may_have_long: bool,
    /// The files that have lost their locks, and whose long names are still to be expired.
    pub(crate) revoked_files: BTreeSet<InodeNo>,
    /// Counts the events that make directories unverified.
    revision: u64,
    /// When all locks were lost last.
    all_revoked: Option<Time>,
    next_sweep: Time,
}

impl Names {
    /// The records of a mount whose cache has `capacity` bytes.
    pub(crate) fn new(capacity: u64) -> Self {
        Self {
            directories: BTreeMap::new(),
            records: 0,
            long_limit: (capacity / CACHE_DIVISOR) as usize / RECORD_COST,
            may_have_long: false,
            revoked_files: BTreeSet::new(),
            revision: 0,
            all_revoked: None,
            next_sweep: Time::ZERO,
        }
    }

    /// Records a reply and returns the lifetime to give the name.
    pub(crate) fn record(&mut self, reply: Reply<'_>, now: Time) -> Duration {
        let directory = self.directories.entry(reply.directory.0).or_default();
        // The result may predate a revocation, and old revocations are no longer recorded.
        let overtaken = directory.revoked.max(self.all_revoked) >= Some(reply.received)
            || now.since(reply.received) >= NAME_RETENTION;
        if overtaken || directory.unverified.is_some() {
            return Duration::ZERO;
        }
        directory.stamp = reply.stamp.or(directory.stamp);
        // A change by this mount may have overtaken the result. The names of snapshots are in no directory.
        let is_suspect = reply.stamp.is_none()
            || directory.modified > Some(reply.received)
            || reply.target.entry().is_none_or(|(ino, _)| ino.is_in_snapshots());
        let lifetime = directory.lifetime(&reply, self.records < self.long_limit, now);
        self.may_have_long |= lifetime > SHORT_LIFETIME;
        let mut record =
            Record { target: reply.target, replied: now, deadline: now + lifetime + REPLY_DELAY };
        if let Some(known) = directory.names.get_mut(reply.name) {
            record.deadline = record.deadline.max(known.deadline);
            *known = record;
            directory.set_suspect(reply.name, is_suspect);
            return lifetime;
        }
        // Every path walk needs the names of directories, so a scan of files must not displace
        // them.
        let limit = if reply.target.is_directory() { 2 * MAX_RECORDS } else { MAX_RECORDS };
        let is_busy = now < directory.busy_until && !reply.target.is_directory();
        if lifetime.is_zero() || is_busy || self.records >= self.long_limit + limit {
            return Duration::ZERO;
        }
        directory.insert(reply.name, record);
        directory.set_suspect(reply.name, is_suspect);
        self.records += 1;
        lifetime
    }

    /// Approximate bytes of memory.
    pub(crate) fn memory(&self) -> u64 {
        (self.records * RECORD_COST + self.directories.len() * DIRECTORY_COST) as u64
    }

    /// Notes that this mount changed `directory`.
    pub(crate) fn modified(&mut self, directory: Ino, now: Time) {
        let modified = &mut self.directories.entry(directory.0).or_default().modified;
        *modified = Some(now).max(*modified);
    }

    /// Notes the `stamp` that a removal or a rename by this mount has given `directory`.
    pub(crate) fn stamped(&mut self, directory: Ino, stamp: Option<RemovalStamp>) {
        let verified = self.directories.get_mut(&directory.0).filter(|it| it.unverified.is_none());
        if let Some(directory) = verified {
            directory.stamp = stamp.or(directory.stamp);
        }
    }

    /// Notes that this mount removed a name, which the kernel then drops by itself.
    pub(crate) fn removed(&mut self, (directory, name): (Ino, &[u8]), now: Time) -> Option<Record> {
        self.modified(directory, now);
        let record = self.directories.get_mut(&directory.0)?.names.remove(name)?;
        self.records -= 1;
        Some(record)
    }

    /// Notes a rename by this mount. The kernel moves the cached name together with its lifetime.
    pub(crate) fn renamed(
        &mut self,
        from: (Ino, &[u8]),
        to: (Ino, &[u8]),
        exchange: bool,
        now: Time,
    ) {
        let is_unverified = self.is_unverified(from.0) || self.is_unverified(to.0);
        let source = self.removed(from, now);
        let target = self.removed(to, now).filter(|_| exchange);
        for ((directory, name), record) in [(to, source), (from, target)] {
            let Some(mut record) = record else { continue };
            // A concurrent lookup of the old name may have renewed the lifetime.
            record.deadline = record.deadline.max(now + SHORT_LIFETIME + REPLY_DELAY);
            let directory = self.directories.entry(directory.0).or_default();
            directory.insert(name, record);
            directory.set_suspect(name, true);
            self.records += 1;
            // The rename invalidates the attributes of both directories in the kernel.
            if is_unverified {
                self.revision += 1;
                directory.unverified = Some(self.revision);
            }
        }
    }

    /// Notes that the lock of `directory` is being released.
    pub(crate) fn revoked(&mut self, directory: Ino, now: Time) {
        self.revision += 1;
        let directory = self.directories.entry(directory.0).or_default();
        if directory.revoked.replace(now).is_some_and(|last| now.since(last) < BUSY_PERIOD) {
            directory.busy_until = now + BUSY_PERIOD;
        }
        directory.unverified = (!directory.names.is_empty()).then_some(self.revision);
        if now < directory.contended_until {
            directory.contended_until = now + CONTENTION_PERIOD;
        }
    }

    /// Notes that all locks are lost.
    pub(crate) fn all_revoked(&mut self, now: Time) {
        self.revision += 1;
        self.all_revoked = Some(now);
        for directory in self.directories.values_mut() {
            directory.unverified = Some(self.revision);
            // This mount's own changes may be lost.
            directory.stamp = None;
        }
    }

    /// Whether the kernel may trust a changed name in `directory`. If so, the kernel must not cache
    /// the directory's attributes.
    pub(crate) fn is_unverified(&self, directory: Ino) -> bool {
        self.directories.get(&directory.0).is_some_and(|known| known.unverified.is_some())
    }

    /// Whether the kernel's latest answer for a name is known to be `target`.
    pub(crate) fn resolves_to(&self, (directory, name): (Ino, &[u8]), target: Target) -> bool {
        let record = self.directories.get(&directory.0).and_then(|it| it.names.get(name));
        record.is_some_and(|record| record.target == target)
    }

    /// Whether `directory` caches no names, because another mount keeps changing them.
    pub(crate) fn is_contended(&self, directory: Ino, now: Time) -> bool {
        self.directories.get(&directory.0).is_some_and(|known| now < known.contended_until)
    }

    /// The lock to hold while verifying `directory`; `None` if it needs no verification.
    pub(crate) fn verification(&self, directory: Ino) -> Option<Verification> {
        let directory = self.directories.get(&directory.0)?;
        directory.unverified.map(|_| Arc::clone(&directory.verification))
    }

    /// Begins a verification; `None` if `directory` needs none. Call this before reading the directory.
    pub(crate) fn revision(&self, directory: Ino) -> Option<Revision> {
        self.directories.get(&directory.0)?.unverified.map(Revision)
    }

    /// The names to compare with `directory`, which now has `stamp`.
    pub(crate) fn to_compare(&self, directory: Ino, stamp: Option<RemovalStamp>) -> Records {
        let Some(directory) = self.directories.get(&directory.0) else { return Vec::new() };
        let copy = |(name, record): (&Name, &Record)| (name.clone(), *record);
        let has_removals = stamp.is_none() || stamp != directory.stamp;
        if has_removals && !Bug::RemovalStampIgnored.is_enabled() {
            return directory.names.iter().map(copy).collect();
        }
        let suspects = directory.suspects.iter();
        suspects.filter_map(|name| directory.names.get_key_value(name)).map(copy).collect()
    }

    /// Ends a verification, after the kernel has dropped the changed names. Returns the unchanged names
    /// that it should expire: with their long lifetimes, they would be compared again and again.
    pub(crate) fn verified(
        &mut self,
        directory: Ino,
        Revision(revision): Revision,
        Compared { changed, mut unchanged }: Compared,
        now: Time,
    ) -> Records {
        let Some(directory) = self.directories.get_mut(&directory.0) else { return Vec::new() };
        if !changed.is_empty() || unchanged.len() > MAX_COMPARED {
            directory.contended_until = now + CONTENTION_PERIOD;
        }
        for (name, dropped) in &changed {
            // A rename may have moved another record to the name meanwhile.
            if directory.names.get(name) == Some(dropped) {
                directory.names.remove(name);
            }
        }
        directory.unverified.take_if(|latest| *latest == revision);
        unchanged.retain(|(_, record)| record.is_long(now) && record.is_settled(now));
        unchanged
    }

    /// The names that have a long lifetime, by directory.
    pub(crate) fn long_names(&mut self, now: Time) -> Vec<(Ino, Records)> {
        let found =
            if self.may_have_long { self.select_long_names(now, |_| true) } else { Vec::new() };
        self.may_have_long = !found.is_empty();
        found
    }

    /// Those of them that are wanted.
    pub(crate) fn select_long_names(
        &self,
        now: Time,
        is_wanted: impl Fn(&Record) -> bool,
    ) -> Vec<(Ino, Records)> {
        let all =
            self.directories.iter().map(|(ino, it)| (Ino(*ino), it.long_names(now, &is_wanted)));
        all.filter(|(_, names)| !names.is_empty()).collect()
    }

    /// Notes that the kernel has expired `names`. Those that were used again meanwhile stay.
    pub(crate) fn expired(&mut self, directory: Ino, names: &Records, now: Time) {
        let Some(directory) = self.directories.get_mut(&directory.0) else { return };
        for (name, record) in names {
            if directory.names.get(name) != Some(record) {
                continue;
            }
            // A record outlives its name only to notice a change, which would make the directory contended.
            if record.is_settled(now) && now + NAME_RETENTION <= directory.contended_until {
                directory.names.remove(name);
            } else {
                directory.insert(name, Record { deadline: now, ..*record });
            }
        }
    }

    /// Lists the records. No request may be in flight.
    pub(crate) fn save(&self) -> Vec<SavedDirectory> {
        let save = |(&ino, directory): (&u64, &Directory)| SavedDirectory {
            ino,
            names: directory.names.iter().map(|(name, record)| record.save(name)).collect(),
            is_unverified: directory.unverified.is_some(),
            modified: directory.modified.map(|time| time.0),
            contended_until: directory.contended_until.0,
        };
        self.directories.iter().map(save).collect()
    }

    /// The inverse of [`Self::save`].
    pub(crate) fn restore(&mut self, directories: &[SavedDirectory]) {
        let restore = |saved: &SavedDirectory| {
            let names = saved.names.iter().map(|it| (it.name[..].into(), Record::restore(it)));
            let directory = Directory {
                names: names.collect(),
                suspects: saved.names.iter().map(|it| it.name[..].into()).collect(),
                unverified: saved.is_unverified.then_some(0),
                modified: saved.modified.map(Time),
                contended_until: Time(saved.contended_until),
                ..Directory::default()
            };
            (saved.ino, directory)
        };
        self.records = directories.iter().map(|directory| directory.names.len()).sum();
        self.directories = directories.iter().map(restore).collect();
    }

    /// Drops the records that have timed out or whose inodes the kernel has forgotten, and the
    /// directories that need no state.
    pub(crate) fn sweep(&mut self, now: Time, is_referenced: impl Fn(Ino) -> bool) {
        if now < self.next_sweep {
            return;
        }
        self.next_sweep = now + SWEEP_INTERVAL;
        self.directories.retain(|_, directory| {
            if now >= directory.next_visit {
                directory.names.retain(|_, record| match record.target {
                    _ if now >= record.deadline + NAME_RETENTION => false,
                    Target::Inode(file, _) => is_referenced(Ino(file.ino.0)),
                    Target::Absent => true,
                });
                directory.suspects.retain(|name| directory.names.contains_key(name));
                let ends = directory.names.values().map(|record| record.deadline + NAME_RETENTION);
                directory.next_visit = ends.fold(now + VISIT_INTERVAL, Time::min);
            }
            let is_recent = |event: Time| now < event + SHORT_LIFETIME.max(NAME_RETENTION);
            !directory.names.is_empty()
                || now < directory.contended_until
                || directory.revoked.max(directory.modified).is_some_and(is_recent)
        });
        self.records = self.directories.values().map(|directory| directory.names.len()).sum();
    }
}

impl Directory {
    fn insert(&mut self, name: &[u8], record: Record) {
        self.next_visit = self.next_visit.min(record.deadline + NAME_RETENTION);
        self.names.insert(name.into(), record);
    }

    fn set_suspect(&mut self, name: &[u8], is_suspect: bool) {
        if is_suspect {
            self.suspects.insert(name.into());
        } else {
            self.suspects.remove(name);
        }
    }

    fn long_names(&self, now: Time, is_wanted: impl Fn(&Record) -> bool) -> Records {
        let long = self.names.iter().filter(|it| it.1.is_long(now) && is_wanted(it.1));
        long.map(|(name, record)| (name.clone(), *record)).collect()
    }

    fn lifetime(&self, reply: &Reply<'_>, has_room: bool, now: Time) -> Duration {
        if now < self.contended_until || reply.lease.is_zero() {
            return Duration::ZERO;
        }
        let is_quiet = self.revoked.is_none_or(|revoked| now >= revoked + SHORT_LIFETIME);
        // A rename during the request may have moved the name away from its record.
        let is_in_place = self.modified <= Some(reply.received);
        if let Some(long) = reply.long.filter(|_| has_room && is_quiet && is_in_place) {
            return long;
        }
        SHORT_LIFETIME.min(reply.lease)
    }
}
