//! The files that the kernel knows in a read replica, where a step can delete any of them.
//!
//! Writers do not know a replica's open files, so they free them and use their inode numbers again.
//! A deleted file keeps its number until the kernel forgets it. A new file with that number on the
//! disk gets an *alias* meanwhile, because the kernel would otherwise take one file for the other.
//!
//! A *number* is what callers of [`crate::Fs`] use, and an *ino* is the place on the disk. Outside a
//! replica these tables are empty, and the two are equal.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use world::Time;

use crate::{
    bug::Bug,
    coherence::state::open_files::OpenFiles,
    error::Error,
    handover::state::{SavedDeletion, SavedIdentity, SavedReplica},
    layout::{
        geometry::InodeNo,
        inode::{FileType, Inode, Timestamp},
    },
};

/// Set in an alias. The bits between this one and the ino count the aliases of that ino.
const ALIAS: u64 = 1 << 63;
/// How long a deleted file stays readable without being open. This covers the time between the
/// lookup and the open of one system call.
const OPEN_GRACE: Duration = Duration::from_secs(10);

/// Tells a file from the others that have had its ino. A revert can repeat a generation.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Identity {
    generation: u32,
    btime: Timestamp,
    is_directory: bool,
}

impl Identity {
    /// `None` if the inode has no name. A writer may be freeing its data.
    pub(crate) fn of(inode: &Inode) -> Option<Self> {
        let is_directory = inode.file_type() == Some(FileType::Directory);
        let identity = Self { generation: inode.generation, btime: inode.btime, is_directory };
        (!inode.is_free() && inode.links > 0).then_some(identity)
    }
}

/// A file that the current snapshot lacks, and that the kernel still references.
struct Deleted {
    lookups: u64,
    handles: u32,
    /// The number of the last step that had the file; `None` once the content is given up.
    step: Option<u64>,
    since: Time,
}

/// See the module's documentation.
#[derive(Default)]
pub(crate) struct ReplicaFiles {
    /// The files of the current snapshot that the kernel may reference, by ino.
    known: BTreeMap<InodeNo, Identity>,
    /// By number.
    deleted: BTreeMap<InodeNo, Deleted>,
    /// The number of each ino that is not its own number.
    aliases: BTreeMap<InodeNo, InodeNo>,
    /// Counts the completed steps.
    step: u64,
    is_stepping: bool,
}

const fn ino_of(number: InodeNo) -> InodeNo {
    if number.0 & ALIAS == 0 { number } else { InodeNo(number.0 & ((1 << InodeNo::BITS) - 1)) }
}

impl ReplicaFiles {
    /// Approximate bytes of memory. The nodes of the maps may be half empty.
    pub(crate) fn memory(&self) -> u64 {
        let known = self.known.len() * size_of::<(InodeNo, Identity)>();
        2 * (known + self.deleted.len() * size_of::<(InodeNo, Deleted)>()) as u64
    }

    /// The number of the file that has `ino` in the current snapshot.
    pub(crate) fn kernel_number(&self, ino: InodeNo) -> InodeNo {
        self.aliases.get(&ino).copied().unwrap_or(ino)
    }

    /// The ino of `number`, or [`Error::Stale`] if the current snapshot lacks that file.
    pub(crate) fn current(&self, number: InodeNo) -> Result<InodeNo, Error> {
        let ino = ino_of(number);
        (self.kernel_number(ino) == number).then_some(ino).ok_or(Error::Stale)
    }

    /// The last step that had the deleted file `number`, and its ino there, while it may be read.
    pub(crate) fn retained(&self, number: InodeNo) -> Option<(u64, InodeNo)> {
        Some((self.deleted.get(&number)?.step?, ino_of(number)))
    }

    /// Records that the kernel is about to reference `ino`.
    pub(crate) fn add(&mut self, ino: InodeNo, inode: &Inode) {
        self.known.extend(Identity::of(inode).filter(|_| ino != InodeNo::ROOT).map(|it| (ino, it)));
    }

    /// The files that a step must look for in the next snapshot, sorted.
    pub(crate) fn known(&self) -> impl Iterator<Item = (InodeNo, Identity)> {
        self.known.iter().map(|(ino, identity)| (*ino, *identity))
    }

    /// The number of the current step, unless the next one is in progress.
    pub(crate) fn steady_step(&self) -> Option<u64> {
        (!self.is_stepping).then_some(self.step)
    }

    /// Begins a step, or abandons it.
    pub(crate) const fn set_stepping(&mut self, is_stepping: bool) {
        self.is_stepping = is_stepping;
    }

    /// Completes a step to a snapshot that lacks the files `gone`, and takes their references out
    /// of `open_files`. Returns the number of the step that has ended.
    pub(crate) fn finish_step(
        &mut self,
        gone: &[InodeNo],
        open_files: &mut OpenFiles,
        now: Time,
    ) -> u64 {
        for ino in gone.iter().filter(|_| !Bug::ReplicaIgnoresDeletions.is_enabled()) {
            let identity = self.known.remove(ino);
            let (lookups, handles) = open_files.take_references(*ino);
            let Some(identity) = identity else { continue };
            if lookups > 0 || handles > 0 {
                // The kernel starts a path walk again after `ESTALE` from a directory.
                let step = (!identity.is_directory).then_some(self.step);
                let deleted = Deleted { lookups, handles, step, since: now };
                self.deleted.insert(self.kernel_number(*ino), deleted);
                self.assign_number(*ino);
            }
        }
        self.known.retain(|ino, _| open_files.is_referenced(*ino) || open_files.is_open(*ino));
        self.aliases
            .retain(|ino, _| self.known.contains_key(ino) || self.deleted.contains_key(ino));
        self.is_stepping = false;
        self.step += 1;
        self.step - 1
    }

    /// Gives the next file of `ino` a number that no deleted file has.
    fn assign_number(&mut self, ino: InodeNo) {
        let mut number = ino;
        let mut count = 0;
        while self.deleted.contains_key(&number) {
            number = InodeNo(ALIAS | count << InodeNo::BITS | ino.0);
            count += 1;
        }
        match number == ino {
            true => self.aliases.remove(&ino),
            false => self.aliases.insert(ino, number),
        };
    }

    /// Opens a deleted file that may still be read.
    pub(crate) fn open_deleted(&mut self, number: InodeNo) -> Result<(), Error> {
        let deleted = self.deleted.get_mut(&number).filter(|it| it.step.is_some());
        deleted.map(|it| it.handles += 1).ok_or(Error::Stale)
    }

    /// Drops references if `number` is a deleted file. Otherwise returns its ino, whose references
    /// are in [`OpenFiles`].
    pub(crate) fn release(
        &mut self,
        number: InodeNo,
        lookups: u64,
        handles: u32,
    ) -> Option<InodeNo> {
        let Some(deleted) = self.deleted.get_mut(&number) else { return self.current(number).ok() };
        deleted.lookups = deleted.lookups.saturating_sub(lookups);
        deleted.handles = deleted.handles.saturating_sub(handles);
        if deleted.lookups == 0 && deleted.handles == 0 {
            self.deleted.remove(&number);
        }
        None
    }

    /// Gives up the content of the files that were deleted `keep` ago, or are no longer open.
    /// Returns the numbers of those that are open.
    pub(crate) fn expire(&mut self, keep: Duration, now: Time) -> Vec<InodeNo> {
        let mut open = Vec::new();
        for (number, file) in &mut self.deleted {
            let limit = if file.handles > 0 { keep } else { keep.min(OPEN_GRACE) };
            if file.step.take_if(|_| now.since(file.since) >= limit).is_some() && file.handles > 0 {
                open.push(*number);
            }
        }
        open
    }

    /// Describes the tables for a successor, between two steps.
    pub(crate) fn save(&self) -> SavedReplica {
        let identity = |(ino, it): (&InodeNo, &Identity)| SavedIdentity {
            ino: ino.0,
            generation: it.generation,
            birth_seconds: it.btime.seconds,
            birth_nanos: it.btime.nanos,
            is_directory: it.is_directory,
        };
        let deletion = |(number, it): (&InodeNo, &Deleted)| SavedDeletion {
            number: number.0,
            lookups: it.lookups,
            handles: it.handles,
            step: it.step,
            since: it.since.0,
        };
        SavedReplica {
            step: self.step,
            known: self.known.iter().map(identity).collect(),
            deleted: self.deleted.iter().map(deletion).collect(),
            aliases: self.aliases.iter().map(|(ino, number)| (ino.0, number.0)).collect(),
            ..SavedReplica::default()
        }
    }

    /// The inverse of [`Self::save`].
    pub(crate) fn restore(saved: &SavedReplica) -> Self {
        let identity = |it: &SavedIdentity| {
            let btime = Timestamp { seconds: it.birth_seconds, nanos: it.birth_nanos };
            let (generation, is_directory) = (it.generation, it.is_directory);
            (InodeNo(it.ino), Identity { generation, btime, is_directory })
        };
        let deletion = |it: &SavedDeletion| {
            let SavedDeletion { number, lookups, handles, step, since } = *it;
            (InodeNo(number), Deleted { lookups, handles, step, since: Time(since) })
        };
        Self {
            known: saved.known.iter().map(identity).collect(),
            deleted: saved.deleted.iter().map(deletion).collect(),
            aliases: saved.aliases.iter().map(|(ino, it)| (InodeNo(*ino), InodeNo(*it))).collect(),
            step: saved.step,
            is_stepping: false,
        }
    }

    /// The steps that deleted files are read from; with `only_open`, those of the open files.
    pub(crate) fn retained_steps(&self, only_open: bool) -> BTreeSet<u64> {
        let files = self.deleted.values().filter(|it| !only_open || it.handles > 0);
        files.filter_map(|it| it.step).collect()
    }
}
