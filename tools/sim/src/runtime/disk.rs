//! A simulated disk with fault injection.
//!
//! The disk can lose unsynced data, tear writes at sector boundaries, lose power during any
//! operation, fail a sync, run out of space, flip bits and misdirect writes. It implements
//! [`world::Disk`], and also replaces the database behind the storage engine's index, whose batches
//! are atomic. All randomness comes from the disk's own RNG.

mod content;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    ops::Bound,
    path::{Path, PathBuf},
    sync::Arc,
};

use blockstore::{
    engine::{Batch, Index, Rows},
    store::StoreError,
};
use bytes::Bytes;
use parking_lot::Mutex;
use world::{Disk, File, OpenMode, disk::Space};

use crate::runtime::rng::Rng;
use content::{Content, SECTOR};

/// The cache is dropped with one in this many crashes.
const EVICTING_CRASHES: u64 = 5;

/// The rows of the index, sorted by key.
type Table = BTreeMap<Vec<u8>, Bytes>;

/// A fault that affects a future operation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum DiskFault {
    /// The next sync fails. Each unsynced sector then reaches the disk or not, at random. The others stay
    /// readable until a power loss, or perhaps only until a crash.
    FailedSync,
    /// The next write of at least one page goes to other pages of the same file.
    Misdirected,
}

/// The effect of a power loss on unsynced data.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Loss {
    /// Sectors that reverted to their content at the last sync.
    pub lost: u64,
    /// Unsynced sectors that survived.
    pub kept: u64,
}

impl Loss {
    /// Returns whether some unsynced sectors survived and others were lost.
    #[must_use]
    pub fn is_torn(self) -> bool {
        self.lost > 0 && self.kept > 0
    }
}

struct State {
    rng: Rng,
    /// Incremented by each crash or power loss. Handles from an earlier epoch fail.
    epoch: u64,
    files: Vec<Content>,
    /// Maps each path to an index into `files`.
    names: BTreeMap<PathBuf, usize>,
    /// The part of `names` that a directory sync has made durable.
    durable_names: BTreeMap<PathBuf, usize>,
    dirs: BTreeSet<PathBuf>,
    locked: BTreeSet<usize>,
    rows: Table,
    /// Number of writes and syncs so far.
    operations: u64,
    /// The number of the operation during which the power fails.
    cut: Option<u64>,
    dead: bool,
    capacity: u64,
    /// The bytes that other programs use.
    foreign: u64,
    /// Faults that will affect the next matching operation.
    armed: BTreeSet<DiskFault>,
    /// The syncs that succeed before an armed [`DiskFault::FailedSync`].
    good_syncs: u64,
    /// Faults that took effect and have not been reported yet.
    triggered: Vec<DiskFault>,
    /// Only writes to files below this directory are misdirected.
    misdirect_dir: PathBuf,
}

/// A simulated disk. Clones share the same state.
#[derive(Clone)]
pub struct SimDisk(Arc<Mutex<State>>);

fn power_lost() -> io::Error {
    io::Error::other("the disk lost power")
}

fn failed_sync() -> io::Error {
    io::Error::other("a failed sync")
}

impl State {
    fn check_epoch(&self, epoch: u64) -> io::Result<()> {
        if self.dead || self.epoch != epoch { Err(power_lost()) } else { Ok(()) }
    }

    /// Counts a mutating operation. Returns whether the power fails during it.
    fn count_operation(&mut self, epoch: u64) -> io::Result<bool> {
        self.check_epoch(epoch)?;
        self.operations += 1;
        self.dead = self.cut.is_some_and(|cut| cut <= self.operations);
        Ok(self.dead)
    }

    /// Consumes `fault` if it is armed, and returns whether it was.
    fn trigger(&mut self, fault: DiskFault) -> bool {
        let due = self.armed.remove(&fault);
        if due {
            self.triggered.push(fault);
        }
        due
    }

    /// Returns whether the current sync fails.
    fn sync_fails(&mut self) -> bool {
        let is_due = self.good_syncs == 0;
        self.good_syncs = self.good_syncs.saturating_sub(1);
        is_due && self.trigger(DiskFault::FailedSync)
    }

    /// Returns whether the current write to `file` is misdirected.
    fn is_misdirected(&mut self, file: usize) -> bool {
        let eligible = |(name, named): (&PathBuf, &usize)| {
            *named == file && name.starts_with(&self.misdirect_dir)
        };
        self.armed.contains(&DiskFault::Misdirected)
            && self.names.iter().any(eligible)
            && self.trigger(DiskFault::Misdirected)
    }

    /// Renames the directory `from`, or deletes it if `to` is `None`. Like the creation of a
    /// directory, this is durable at once.
    fn move_tree(&mut self, from: &Path, to: Option<&Path>) {
        let moved = |path: &PathBuf| match path.strip_prefix(from) {
            Ok(rest) => to.map(|to| to.iter().chain(rest).collect::<PathBuf>()),
            Err(_) => Some(path.clone()),
        };
        self.dirs = self.dirs.iter().filter_map(moved).collect();
        for names in [&mut self.names, &mut self.durable_names] {
            *names = names.iter().filter_map(|(name, file)| Some((moved(name)?, *file))).collect();
        }
    }

    fn used(&self) -> u64 {
        self.files.iter().map(Content::allocated).sum::<u64>() + self.foreign
    }
}

impl SimDisk {
    /// Creates an empty disk of `capacity` bytes.
    #[must_use]
    pub fn new(rng: Rng, capacity: u64) -> Self {
        let state = State {
            rng,
            epoch: 0,
            files: Vec::new(),
            names: BTreeMap::new(),
            durable_names: BTreeMap::new(),
            dirs: BTreeSet::new(),
            locked: BTreeSet::new(),
            rows: Table::new(),
            operations: 0,
            cut: None,
            dead: false,
            capacity,
            foreign: 0,
            armed: BTreeSet::new(),
            good_syncs: 0,
            triggered: Vec::new(),
            misdirect_dir: PathBuf::new(),
        };
        Self(Arc::new(Mutex::new(state)))
    }

    /// Returns another disk with the same content, including what is not synced.
    pub(crate) fn image(&self, rng: Rng) -> Self {
        let own = self.0.lock();
        let image = Self::new(rng, own.capacity);
        let mut state = image.0.lock();
        state.files.clone_from(&own.files);
        state.names.clone_from(&own.names);
        state.durable_names.clone_from(&own.durable_names);
        state.dirs.clone_from(&own.dirs);
        state.rows.clone_from(&own.rows);
        drop(state);
        image
    }

    /// Returns the index database. The handle fails after the next crash or power loss.
    #[must_use]
    pub fn index(&self) -> Arc<dyn Index> {
        let epoch = self.0.lock().epoch;
        Arc::new(SimIndex { disk: self.clone(), epoch })
    }

    /// Returns the number of writes and syncs so far.
    #[must_use]
    pub fn operations(&self) -> u64 {
        self.0.lock().operations
    }

    /// Lets `more` operations complete and cuts the power during the following one.
    pub fn cut_after(&self, more: u64) {
        let mut state = self.0.lock();
        state.cut = Some(state.operations + more + 1);
    }

    /// Returns whether the power is off, so that every operation fails.
    #[must_use]
    pub fn is_dead(&self) -> bool {
        self.0.lock().dead
    }

    /// Simulates a process crash: invalidates open files and disarms all faults, but keeps all
    /// written data.
    pub fn crash(&self) {
        let mut state = self.0.lock();
        state.epoch += 1;
        state.locked.clear();
        state.armed.clear();
        state.good_syncs = 0;
        (state.cut, state.dead) = (None, false);
        if state.epoch.is_multiple_of(EVICTING_CRASHES) {
            state.files.iter_mut().for_each(Content::evict);
        }
    }

    /// Cancels the faults that have not taken effect yet.
    pub fn disarm(&self) {
        let mut state = self.0.lock();
        state.armed.clear();
        state.cut = None;
    }

    /// Cuts and restores the power. Each unsynced sector survives with a probability of `percent`
    /// in 100.
    pub fn lose_power(&self, percent: u64) -> Loss {
        self.crash();
        let mut guard = self.0.lock();
        let state = &mut *guard;
        state.names = state.durable_names.clone();
        let mut loss = Loss::default();
        for file in &mut state.files {
            file.lose(&mut || state.rng.chance(percent), &mut loss);
        }
        loss
    }

    /// Arms a fault for the next matching operation.
    pub fn inject(&self, fault: DiskFault) {
        self.0.lock().armed.insert(fault);
    }

    /// Lets `more` syncs of files, directories or the index succeed, and fails the following one.
    pub fn fail_sync_after(&self, more: u64) {
        self.0.lock().good_syncs = more;
        self.inject(DiskFault::FailedSync);
    }

    /// Misdirects the next write to a file below `dir`.
    pub fn misdirect_below(&self, dir: &Path) {
        dir.clone_into(&mut self.0.lock().misdirect_dir);
        self.inject(DiskFault::Misdirected);
    }

    /// Returns whether an armed fault can stop the process that uses the disk.
    #[must_use]
    pub fn is_armed(&self) -> bool {
        let state = self.0.lock();
        state.cut.is_some() || state.armed.contains(&DiskFault::FailedSync)
    }

    /// Returns the faults that took effect since the last call.
    #[must_use]
    pub fn take_triggered(&self) -> Vec<DiskFault> {
        std::mem::take(&mut self.0.lock().triggered)
    }

    pub(crate) fn capacity(&self) -> u64 {
        self.0.lock().capacity
    }

    /// Sets the capacity in bytes, regardless of current usage.
    pub fn resize(&self, capacity: u64) {
        self.0.lock().capacity = capacity;
    }

    /// Lets other programs take all but `free` bytes, or with `None` nothing.
    pub(crate) fn fill(&self, free: Option<u64>) {
        let mut state = self.0.lock();
        state.foreign = 0;
        state.foreign = free.map_or(0, |free| state.capacity.saturating_sub(state.used() + free));
    }

    /// Flips one stored bit in a file below `dir`. Returns the file and byte offset, or `None` if
    /// no such file holds data.
    pub fn flip_random_bit(&self, dir: &Path) -> Option<(PathBuf, u64)> {
        let mut guard = self.0.lock();
        let state = &mut *guard;
        let below = |(name, _): &(&PathBuf, &usize)| name.starts_with(dir);
        let names: Vec<(&PathBuf, &usize)> = state.names.iter().filter(below).collect();
        let counts: Vec<usize> =
            names.iter().map(|(_, file)| state.files[**file].sectors()).collect();
        let all: usize = counts.iter().sum();
        if all == 0 {
            return None;
        }
        let mut place = state.rng.pick(all);
        let mut found = None;
        for ((name, file), count) in names.into_iter().zip(counts) {
            if place < count {
                found = Some((name.clone(), *file));
                break;
            }
            place -= count;
        }
        let (name, file) = found?;
        let (byte, bit) = (state.rng.pick(SECTOR), state.rng.pick(8));
        let sector = state.files[file].flip(place, byte, bit)?;
        Some((name, sector * SECTOR as u64 + byte as u64))
    }

    fn with<R>(&self, epoch: u64, work: impl FnOnce(&mut State) -> io::Result<R>) -> io::Result<R> {
        let mut state = self.0.lock();
        state.check_epoch(epoch)?;
        work(&mut state)
    }
}

impl Disk for SimDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        let mut state = self.0.lock();
        let epoch = state.epoch;
        state.check_epoch(epoch)?;
        let file = match (state.names.get(path).copied(), mode) {
            (Some(_), OpenMode::CreateNew) => return Err(io::ErrorKind::AlreadyExists.into()),
            (Some(file), _) => file,
            (None, OpenMode::Create | OpenMode::CreateNew) => {
                state.files.push(Content::default());
                let file = state.files.len() - 1;
                state.names.insert(path.to_owned(), file);
                file
            }
            (None, _) => return Err(io::ErrorKind::NotFound.into()),
        };
        drop(state);
        Ok(Arc::new(OpenFile { disk: self.clone(), epoch, file }))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.0.lock().dirs.insert(path.to_owned());
        Ok(())
    }

    fn list(&self, path: &Path) -> io::Result<Vec<PathBuf>> {
        let state = self.0.lock();
        Ok(state.names.keys().filter(|name| name.parent() == Some(path)).cloned().collect())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.0.lock().names.remove(path).map(drop).ok_or(io::ErrorKind::NotFound.into())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.0.lock();
        if state.dirs.contains(from) {
            state.move_tree(from, Some(to));
            return Ok(());
        }
        let file = state.names.remove(from).ok_or(io::ErrorKind::NotFound)?;
        state.names.insert(to.to_owned(), file);
        Ok(())
    }

    fn remove_all(&self, path: &Path) -> io::Result<()> {
        self.0.lock().move_tree(path, None);
        Ok(())
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        let mut state = self.0.lock();
        let epoch = state.epoch;
        if state.count_operation(epoch)? {
            return Err(power_lost());
        }
        if state.sync_fails() {
            return Err(failed_sync());
        }
        let inside = |name: &PathBuf| name.parent() == Some(path);
        let now: Vec<(PathBuf, usize)> = state
            .names
            .iter()
            .filter(|(name, _)| inside(name))
            .map(|(n, f)| (n.clone(), *f))
            .collect();
        state.durable_names.retain(|name, _| !inside(name));
        state.durable_names.extend(now);
        Ok(())
    }

    fn exists(&self, path: &Path) -> bool {
        let state = self.0.lock();
        state.names.contains_key(path) || state.dirs.contains(path)
    }

    fn space(&self, _: &Path) -> io::Result<Space> {
        let state = self.0.lock();
        Ok(Space { total: state.capacity, free: state.capacity.saturating_sub(state.used()) })
    }
}

struct OpenFile {
    disk: SimDisk,
    epoch: u64,
    file: usize,
}

impl File for OpenFile {
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.disk.with(self.epoch, |state| state.files[self.file].read(buffer, offset))
    }

    /// Simulates a page cache with a hit rate of 50%.
    fn read_cached_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.disk.with(self.epoch, |state| {
            if state.rng.chance(50) {
                return Err(io::ErrorKind::WouldBlock.into());
            }
            state.files[self.file].read(buffer, offset)
        })
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.disk.with(self.epoch, |state| {
            let power_fails = state.count_operation(self.epoch)?;
            let pages = (bytes.len() / SECTOR) as u64;
            let size = state.files[self.file].size();
            let mut offset = offset;
            if pages >= 8 && size > bytes.len() as u64 && state.is_misdirected(self.file) {
                let places = (size - bytes.len() as u64) / 4096;
                offset = state.rng.between(0, places + 1) * 4096;
            }
            state.files[self.file].write(bytes, offset);
            if power_fails { Err(power_lost()) } else { Ok(()) }
        })
    }

    fn sync(&self) -> io::Result<()> {
        self.disk.with(self.epoch, |state| {
            let power_fails = state.count_operation(self.epoch)?;
            if power_fails || state.sync_fails() {
                let State { files, rng, .. } = state;
                files[self.file].fail_to_save(&mut || rng.chance(50));
                return Err(if power_fails { power_lost() } else { failed_sync() });
            }
            state.files[self.file].save();
            Ok(())
        })
    }

    fn size(&self) -> io::Result<u64> {
        self.disk.with(self.epoch, |state| Ok(state.files[self.file].size()))
    }

    fn set_size(&self, size: u64) -> io::Result<()> {
        self.disk.with(self.epoch, |state| {
            state.files[self.file].set_size(size);
            Ok(())
        })
    }

    fn allocate(&self, offset: u64, length: u64) -> io::Result<()> {
        self.disk.with(self.epoch, |state| {
            let power_fails = state.count_operation(self.epoch)?;
            let more = state.files[self.file].unallocated(offset, length);
            if more > 0 && state.used() + more > state.capacity {
                return Err(io::ErrorKind::StorageFull.into());
            }
            state.files[self.file].allocate(offset, length);
            if power_fails { Err(power_lost()) } else { Ok(()) }
        })
    }

    fn punch(&self, offset: u64, length: u64) -> io::Result<()> {
        self.disk.with(self.epoch, |state| {
            let power_fails = state.count_operation(self.epoch)?;
            state.files[self.file].punch(offset, length);
            if power_fails { Err(power_lost()) } else { Ok(()) }
        })
    }

    fn allocated(&self) -> io::Result<u64> {
        self.disk.with(self.epoch, |state| Ok(state.files[self.file].allocated()))
    }

    fn lock(&self) -> io::Result<()> {
        self.disk.with(self.epoch, |state| {
            if state.locked.insert(self.file) {
                Ok(())
            } else {
                Err(io::ErrorKind::WouldBlock.into())
            }
        })
    }
}

impl Drop for OpenFile {
    fn drop(&mut self) {
        let mut state = self.disk.0.lock();
        if state.epoch == self.epoch {
            state.locked.remove(&self.file);
        }
    }
}

/// The storage engine's index database. Batches are atomic and durable.
struct SimIndex {
    disk: SimDisk,
    epoch: u64,
}

fn index_failed(error: &io::Error) -> StoreError {
    StoreError::Stopped(format!("the index failed: {error}"))
}

impl SimIndex {
    fn miss_cache_sometimes(&self) -> Result<(), StoreError> {
        let is_miss = blockstore::is_cache_only() && self.disk.0.lock().rng.chance(3);
        if is_miss { Err(blockstore::cache_miss()) } else { Ok(()) }
    }
}

impl Rows for SimIndex {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.miss_cache_sometimes()?;
        let get = |state: &mut State| Ok(state.rows.get(key).cloned());
        self.disk.with(self.epoch, get).map_err(|error| index_failed(&error))
    }
}

impl Index for SimIndex {
    fn frozen(&self) -> Box<dyn Rows + '_> {
        // The simulation has one thread, so no write can happen during a read.
        Box::new(Self { disk: self.disk.clone(), epoch: self.epoch })
    }

    fn each(
        &self,
        from: &[u8],
        before: &[u8],
        each: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), StoreError> {
        self.miss_cache_sometimes()?;
        let range = (Bound::Included(from.to_vec()), Bound::Excluded(before.to_vec()));
        let copy = |state: &mut State| {
            let rows = state.rows.range(range);
            Ok(rows.map(|(key, value)| (key.clone(), value.clone())).collect::<Vec<_>>())
        };
        let rows = self.disk.with(self.epoch, copy).map_err(|error| index_failed(&error))?;
        for (key, value) in rows {
            if !each(&key, &value) {
                break;
            }
        }
        Ok(())
    }

    fn write(&self, batch: Batch) -> Result<(), StoreError> {
        let write = |state: &mut State| {
            let power_fails = state.count_operation(self.epoch)?;
            let fails = power_fails || state.sync_fails();
            if !fails || state.rng.chance(50) {
                for (key, value) in batch.0 {
                    match value {
                        Some(value) => state.rows.insert(key, value),
                        None => state.rows.remove(&key),
                    };
                }
            }
            if fails { Err(failed_sync()) } else { Ok(()) }
        };
        self.disk.with(self.epoch, write).map_err(|error| index_failed(&error))
    }
}
