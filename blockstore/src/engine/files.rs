//! The extent files: reads, writes, preallocation and hole punching by slot.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    ops::Range,
    path::{Path, PathBuf},
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use world::{OpenMode, World, buffer::concatenate};

use super::{
    handles::{Handle, HandleCache},
    rows::{FIRST_METADATA_UNIT, Slot, UNIT_SLOTS},
};
use crate::bug::Bug;
use crate::disk::BLOCK;

/// Units per extent file: 1 GiB.
pub(super) const FILE_UNITS: u32 = 64;
const FILE_SLOTS: u64 = FILE_UNITS as u64 * UNIT_SLOTS;
/// The directory of the extent files that lie beside the index.
pub(super) const METADATA_DIR: &str = "extents.metadata";
const FIRST_METADATA_FILE: u64 = (FIRST_METADATA_UNIT / FILE_UNITS) as u64;
/// Write-back of a write of this size starts at once, so that the device works while the next
/// write is copied. Smaller writes are left to the sync, which sends them together.
const EARLY_WRITEBACK_BYTES: u64 = 4 * BLOCK;
/// Writes of this size bypass the page cache, whose pages cost more to allocate and fill than the
/// rest of the write path. Smaller ones would leave the device idle between calls.
const DIRECT_WRITE_BYTES: u64 = 16 * BLOCK;

/// The first read of this size from the disk bypasses the page cache, for the same reason.
const DIRECT_READ_BYTES: usize = 4 * BLOCK as usize;
/// The most such reads that are remembered. A prime spreads slots that are a power of two apart.
const REMEMBERED_READS: u64 = 65_521;

/// What a sound hard disk needs for a seek, and the bytes that it moves in a microsecond.
const SEEK_MICROSECONDS: u64 = 8000;
const BYTES_PER_MICROSECOND: u64 = 100;

/// The attempts of a read in [`ReadMode::Polling`]. Each takes one or two microseconds.
const POLLING_ATTEMPTS: u32 = 24;

/// Whether a read may block.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ReadMode {
    /// Read only from the page cache.
    Memory,
    /// As `Memory`, but repeat a read that misses, because the device may be about to complete it.
    Polling,
    /// Read from the disk if necessary.
    Disk,
}

/// The extent files, by number. Shared by readers and the committer.
pub(crate) struct Files {
    world: World,
    dir: PathBuf,
    metadata_dir: PathBuf,
    handles: HandleCache,
    /// The files that have existed in this run. An empty replacement would hide their loss.
    seen: Mutex<BTreeSet<u64>>,
    /// A hash table of the first slots of direct reads, each plus one. Data that is read again goes
    /// through the page cache.
    direct_reads: Box<[AtomicU64]>,
    /// See [`Self::work`], in microseconds.
    work: AtomicU64,
}

/// Prepares a fast half for [`Files::open`].
pub(super) fn create_metadata_dir(world: &World, fast_half: &Path) -> io::Result<()> {
    let dir = fast_half.join(METADATA_DIR);
    world.disk.create_dir_all(&dir)?;
    world.disk.sync_dir(&dir)
}

impl Files {
    pub(crate) fn open(world: &World, dir: &Path, fast_half: Option<&Path>) -> io::Result<Self> {
        let metadata_dir = fast_half
            .map_or_else(|| dir.with_file_name(METADATA_DIR), |half| half.join(METADATA_DIR));
        world.disk.create_dir_all(dir)?;
        // A killed process may have created a file without syncing the directory.
        if !Bug::FoundExtentUnsynced.is_enabled() {
            world.disk.sync_dir(dir)?;
        }
        // A file may have a second descriptor, for direct I/O.
        let handles = HandleCache::new((world.disk.descriptor_limit() / 32).clamp(8, 1024));
        let direct_reads = (0..REMEMBERED_READS).map(|_| AtomicU64::new(0)).collect();
        Ok(Self {
            world: world.clone(),
            dir: dir.to_owned(),
            metadata_dir,
            handles,
            seen: Mutex::default(),
            direct_reads,
            work: AtomicU64::new(0),
        })
    }

    /// See [`crate::store::Store::disk_work`].
    pub(super) fn work(&self) -> Duration {
        Duration::from_micros(self.work.load(Relaxed))
    }

    fn count_work(&self, number: u64, bytes: u64) {
        if number < FIRST_METADATA_FILE {
            self.work.fetch_add(SEEK_MICROSECONDS + bytes / BYTES_PER_MICROSECOND, Relaxed);
        }
    }

    fn dir_of(&self, number: u64) -> &Path {
        if number < FIRST_METADATA_FILE { &self.dir } else { &self.metadata_dir }
    }

    fn path(&self, number: u64) -> PathBuf {
        self.dir_of(number).join(format!("{number:08}"))
    }

    /// Whether the file of one of `units` is missing.
    pub(super) fn lacks_any(&self, units: impl Iterator<Item = u32>) -> bool {
        let numbers: BTreeSet<u32> = units.map(|unit| unit / FILE_UNITS).collect();
        let is_missing = |number: &u32| {
            // Opening also makes the probes watch the file.
            let opened = self.world.disk.open(&self.path((*number).into()), OpenMode::Read);
            self.seen.lock().extend(opened.is_ok().then_some(u64::from(*number)));
            opened.is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
        };
        numbers.into_iter().filter(is_missing).count() > 0
    }

    fn file(&self, number: u64) -> io::Result<Handle<'_>> {
        self.handles.get_or_open(number, || {
            let (disk, path) = (&self.world.disk, self.path(number));
            let is_new = !self.seen.lock().contains(&number);
            let file = match disk.open(&path, OpenMode::Write) {
                Err(error) if error.kind() == io::ErrorKind::NotFound && is_new => {
                    let file = disk.open(&path, OpenMode::Create)?;
                    disk.sync_dir(self.dir_of(number))?;
                    file
                }
                opened => opened?,
            };
            self.seen.lock().insert(number);
            Ok(file)
        })
    }

    /// Opens the file of a slot, if it is not open yet.
    pub(crate) fn ensure_open(&self, slot: Slot) -> io::Result<()> {
        self.file(Self::number(slot)).map(drop)
    }

    /// Fills `buffer` from offset `within` of a slot. Fails with `WouldBlock` if `mode` forbids the
    /// necessary I/O.
    pub(crate) fn read(
        &self,
        slot: Slot,
        within: u64,
        buffer: &mut [u8],
        mode: ReadMode,
    ) -> io::Result<()> {
        let (number, offset) = (Self::number(slot), offset_of(slot) + within);
        let file = match mode {
            ReadMode::Disk => self.file(number)?,
            ReadMode::Memory | ReadMode::Polling => {
                self.handles.get(number).ok_or(io::ErrorKind::WouldBlock)?
            }
        };
        let remembered = &self.direct_reads[(slot.0 % REMEMBERED_READS) as usize];
        let is_direct = buffer.len() >= DIRECT_READ_BYTES
            && remembered.load(Relaxed) != slot.0 + 1
            && file.is_uncached(offset, buffer.len() as u64);
        if mode == ReadMode::Disk {
            self.count_work(number, buffer.len() as u64);
        }
        match mode {
            ReadMode::Disk if is_direct => {
                remembered.store(slot.0 + 1, Relaxed);
                file.read_direct_at(buffer, offset)
            }
            ReadMode::Disk => file.read_exact_at(buffer, offset),
            // Even a failed attempt would make the kernel fill its cache.
            ReadMode::Memory | ReadMode::Polling if is_direct => {
                Err(io::ErrorKind::WouldBlock.into())
            }
            ReadMode::Memory => file.read_cached_at(buffer, offset),
            ReadMode::Polling => (0..POLLING_ATTEMPTS)
                .find_map(|_| file.read_cached_at(buffer, offset).ok())
                .ok_or_else(|| io::ErrorKind::WouldBlock.into()),
        }
    }

    /// Evicts these synced slots from the page cache.
    pub(crate) fn uncache(&self, slots: &[Slot]) -> io::Result<()> {
        for run in slots.chunk_by(|a, b| a.0 + 1 == b.0 && Self::number(*a) == Self::number(*b)) {
            let file = self.file(Self::number(run[0]))?;
            file.uncache(offset_of(run[0]), run.len() as u64 * BLOCK);
        }
        Ok(())
    }

    /// The number of the file of a slot.
    pub(crate) fn number(slot: Slot) -> u64 {
        slot.0 / FILE_SLOTS
    }

    /// How many slots may be preallocated at once. The index and the journal need free space too.
    pub(super) fn affordable_slots(&self) -> u64 {
        self.world.disk.space(&self.dir).map_or(UNIT_SLOTS, |space| space.free / 4 / BLOCK).max(1)
    }

    /// Preallocates slots of one file. Slots that hold data keep their content.
    pub(super) fn allocate(&self, slots: Range<Slot>) -> io::Result<()> {
        let file = self.file(Self::number(slots.start))?;
        file.allocate(offset_of(slots.start), (slots.end.0 - slots.start.0) * BLOCK)
    }

    /// Returns the space of slots of one file to the host.
    pub(super) fn punch(&self, slots: Range<Slot>) -> io::Result<()> {
        let file = self.file(Self::number(slots.start))?;
        file.punch(offset_of(slots.start), (slots.end.0 - slots.start.0) * BLOCK)
    }

    /// The bytes that a file occupies on the host's disk.
    pub(super) fn allocated(&self, number: u64) -> io::Result<u64> {
        self.file(number)?.allocated()
    }
}

fn offset_of(slot: Slot) -> u64 {
    slot.0 % FILE_SLOTS * BLOCK
}

/// Writes to slots. Each written file stays open until it is synced. Only one writer may exist at
/// a time, because a writer pins up to half of the open files.
pub(super) struct Writer<'a> {
    files: &'a Files,
    unsynced: BTreeMap<u64, Handle<'a>>,
    /// The bytes since the last sync that went to the page cache, and to the device.
    cached_bytes: u64,
    direct_bytes: u64,
}

impl<'a> Writer<'a> {
    pub(super) fn new(files: &'a Files) -> Self {
        Self { files, unsynced: BTreeMap::new(), cached_bytes: 0, direct_bytes: 0 }
    }

    /// Writes at offset `within` of a slot. The data may extend into the following slots of the
    /// same file.
    pub(super) fn write(&mut self, slot: Slot, within: u64, pages: &[Bytes]) -> io::Result<()> {
        let number = Files::number(slot);
        if !self.unsynced.contains_key(&number) {
            if self.unsynced.len() >= self.files.handles.capacity() / 2 {
                self.sync()?;
            }
            self.unsynced.insert(number, self.files.file(number)?);
        }
        let file = &self.unsynced[&number];
        let parts: Vec<&[u8]> = pages.iter().map(|page| &page[..]).collect();
        let offset = offset_of(slot) + within;
        let length = parts.iter().map(|part| part.len() as u64).sum();
        self.files.count_work(number, length);
        if length >= DIRECT_WRITE_BYTES {
            self.direct_bytes += length;
            return file.write_direct_at(&parts, offset);
        }
        self.cached_bytes += length;
        file.write_all_at(&concatenate(&parts), offset)?;
        if length >= EARLY_WRITEBACK_BYTES {
            file.begin_sync(offset, length);
        }
        Ok(())
    }

    /// Whether the next sync has little data to write, so that its time is that of the sync itself.
    pub(super) const fn has_written_through(&self) -> bool {
        self.direct_bytes > 0 && self.cached_bytes < DIRECT_WRITE_BYTES
    }

    /// Makes all writes so far durable.
    pub(super) fn sync(&mut self) -> io::Result<()> {
        (self.cached_bytes, self.direct_bytes) = (0, 0);
        let unsynced = std::mem::take(&mut self.unsynced);
        if Bug::ExtentsUnsynced.is_enabled() {
            return Ok(());
        }
        unsynced.into_values().try_for_each(|file| file.sync())
    }
}
