//! The files of a disk cache. All calls block.
//!
//! Each user has a private directory, with one directory for each snapshot or backup, and in it one
//! sparse file for each chunk. A file starts with the checksums of its blocks. A checksum also covers
//! the identity and the address, so whatever else is found there is a miss. Nothing is synced, and
//! several processes may share the files: all write the same bytes.

use std::{
    ffi::CString,
    fs::File,
    io,
    ops::Range,
    os::{
        fd::{AsFd, OwnedFd},
        unix::fs::FileExt as _,
    },
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use blockstore::{BLOCK, CHUNK, PAGE};
use bytes::Bytes;
use crc_fast::{CrcAlgorithm, Digest};
use parking_lot::Mutex;
use rustix::{
    fs::{
        AtFlags, CWD, Dir, FlockOperation, Mode, OFlags, Timespec, Timestamps, UTIME_NOW, flock,
        fstat, fstatvfs, futimens, mkdirat, openat, statat, unlinkat,
    },
    io::Errno,
};
use world::{Time, buffer::Buffer};

const SUM_BYTES: u64 = 8;
/// The position of a file's first block.
const HEADER_BYTES: u64 = CHUNK / BLOCK * SUM_BYTES;
/// A process writes at most the capacity divided by this value before it counts the files again.
const GRANT_DIVISOR: u64 = 16;
/// A full cache is counted again after this time.
pub(super) const FULL_INTERVAL: Duration = Duration::from_secs(10);
/// The cache leaves the size of its file system divided by this value free, but at most this much.
const FREE_DIVISOR: u64 = 20;
const MAX_FREE_BYTES: u64 = 1 << 30;

pub(super) enum OpenError {
    /// The directory must not be used, for this reason.
    Refused(String),
    Io(io::Error),
}

impl<E: Into<io::Error>> From<E> for OpenError {
    fn from(error: E) -> Self {
        Self::Io(error.into())
    }
}

/// One user's cache in a directory.
pub(super) struct Store {
    directory: OwnedFd,
    capacity: u64,
    /// Held during each write, so that a count includes all writes of this process.
    room: Mutex<Room>,
}

#[derive(Default)]
struct Room {
    /// What this process may write before it counts the files again.
    bytes: u64,
    full_until: Time,
}

/// The cached blocks of one snapshot or backup. No process evicts them while this exists.
pub(super) struct Image {
    store: Arc<Store>,
    directory: OwnedFd,
    identity: String,
}

fn open_directory(parent: impl AsFd, name: impl rustix::path::Arg) -> io::Result<OwnedFd> {
    let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    Ok(openat(parent, name, flags, Mode::empty())?)
}

fn make_directory(parent: impl AsFd, name: &Path) -> io::Result<OwnedFd> {
    match mkdirat(&parent, name, Mode::RWXU) {
        Ok(()) | Err(Errno::EXIST) => open_directory(parent, name),
        Err(error) => Err(error.into()),
    }
}

fn names_in(directory: &OwnedFd) -> io::Result<Vec<CString>> {
    let names = Dir::read_from(directory)?.map(|entry| Ok(entry?.file_name().to_owned()));
    names.filter(|name| !name.as_ref().is_ok_and(|it| it.to_bytes().starts_with(b"."))).collect()
}

fn bytes_of(directory: &OwnedFd, name: &CString) -> u64 {
    let stat = statat(directory, name, AtFlags::SYMLINK_NOFOLLOW);
    stat.map_or(0, |stat| u64::try_from(stat.st_blocks).unwrap_or(0) * 512)
}

/// This user's part of the cache in `parent`.
pub(super) fn own_directory(parent: &Path) -> PathBuf {
    parent.join(format!("plumeria-{}", rustix::process::geteuid().as_raw()))
}

impl Store {
    /// Opens this user's part of the cache in `parent`, for the mount on `mountpoint`.
    pub(super) fn open(parent: &Path, capacity: u64, mountpoint: &Path) -> Result<Self, OpenError> {
        // The first check keeps the calls away from a mount whose daemon is being replaced.
        let is_inside = |path: &Path| path.starts_with(mountpoint);
        let existing = || parent.ancestors().find_map(|path| path.canonicalize().ok());
        if is_inside(parent) || existing().is_some_and(|path| is_inside(&path)) {
            let reason =
                "the disk cache lies in the mount itself: name a directory on a local disk";
            return Err(OpenError::Refused(reason.to_owned()));
        }
        std::fs::create_dir_all(parent)?;
        let (user, path) = (rustix::process::geteuid().as_raw(), own_directory(parent));
        let directory = make_directory(CWD, &path)?;
        let stat = fstat(&directory)?;
        if stat.st_uid != user || stat.st_mode & 0o077 != 0 {
            return Err(OpenError::Refused(format!(
                "other users have access to the disk cache {}: remove that directory",
                path.display()
            )));
        }
        Ok(Self { directory, capacity, room: Mutex::default() })
    }

    /// The bytes that may be added. Makes room for `wanted` bytes by removing the files of images that
    /// nobody has open, the one that was opened longest ago first.
    fn make_room(&self, wanted: u64) -> io::Result<u64> {
        let (mut images, mut used) = (Vec::new(), 0);
        for name in names_in(&self.directory)? {
            // Another process may have removed it.
            let Ok(image) = open_directory(&self.directory, &name) else { continue };
            used += names_in(&image)?.iter().map(|file| bytes_of(&image, file)).sum::<u64>();
            images.push((fstat(&image)?.st_mtime, name));
        }
        let disk = fstatvfs(&self.directory)?;
        let kept_free = (disk.f_blocks * disk.f_frsize / FREE_DIVISOR).min(MAX_FREE_BYTES);
        let limit =
            self.capacity.min((used + disk.f_bavail * disk.f_frsize).saturating_sub(kept_free));
        images.sort_unstable();
        for (_, name) in images {
            if used + wanted <= limit {
                break;
            }
            let Ok(image) = open_directory(&self.directory, &name) else { continue };
            if flock(&image, FlockOperation::NonBlockingLockExclusive).is_ok() {
                for file in names_in(&image)? {
                    used = used.saturating_sub(bytes_of(&image, &file));
                    unlinkat(&image, &file, AtFlags::empty())?;
                }
                unlinkat(&self.directory, &name, AtFlags::REMOVEDIR)?;
            }
        }
        Ok(limit.saturating_sub(used))
    }
}

impl Image {
    /// `identity` is a file name that stands for exactly these bytes.
    pub(super) fn open(store: Arc<Store>, identity: String) -> io::Result<Self> {
        let directory = make_directory(&store.directory, Path::new(&identity))?;
        flock(&directory, FlockOperation::LockShared)?;
        let now = Timespec { tv_sec: 0, tv_nsec: UTIME_NOW };
        futimens(&directory, &Timestamps { last_access: now, last_modification: now })?;
        Ok(Self { store, directory, identity })
    }

    /// Reads whole blocks within one chunk. Also returns the range from the first to the last block
    /// that is not cached; those bytes are invalid.
    pub(super) fn read(&self, range: Range<u64>) -> io::Result<Option<(Bytes, Range<u64>)>> {
        let file = match self.open_file(range.start, OFlags::RDONLY) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened?,
        };
        let (within, length) = (range.start % CHUNK, range.end - range.start);
        let mut sums = vec![0; (length / BLOCK * SUM_BYTES) as usize];
        read_padded(&file, &mut sums, within / BLOCK * SUM_BYTES)?;
        if sums.iter().all(|byte| *byte == 0) {
            return Ok(None);
        }
        let mut buffer = Buffer::new(length as usize);
        read_padded(&file, &mut buffer, HEADER_BYTES + within)?;
        let stored = buffer.chunks(BLOCK as usize).zip(sums.chunks(SUM_BYTES as usize));
        let blocks = range.clone().step_by(BLOCK as usize).zip(stored);
        let missing: Vec<u64> = blocks
            .filter(|(at, (block, sum))| self.sum(*at, block) != **sum)
            .map(|it| it.0)
            .collect();
        let missing = missing.first().zip(missing.last()).map_or(0..0, |it| *it.0..it.1 + BLOCK);
        Ok(Some((buffer.freeze(), missing)))
    }

    /// Stores whole blocks within one chunk, unless the cache is full. It then keeps what it has,
    /// because a data set that is read again would find nothing in a cache that evicts. Returns
    /// whether it has stored them.
    pub(super) fn write(&self, at: u64, bytes: &[u8], now: Time) -> io::Result<bool> {
        let (store, cost) = (&self.store, bytes.len() as u64 + HEADER_BYTES + PAGE);
        let mut room = store.room.lock();
        if room.bytes < cost && now >= room.full_until {
            room.full_until = now + FULL_INTERVAL;
            room.bytes = store.make_room(cost)?.min(cost.max(store.capacity / GRANT_DIVISOR));
            room.full_until = if room.bytes < cost { room.full_until } else { now };
        }
        let Some(left) = room.bytes.checked_sub(cost) else { return Ok(false) };
        room.bytes = left;
        let file = self.open_file(at, OFlags::WRONLY | OFlags::CREATE)?;
        file.write_all_at(bytes, HEADER_BYTES + at % CHUNK)?;
        let blocks = (at..).step_by(BLOCK as usize).zip(bytes.chunks(BLOCK as usize));
        let sums: Vec<u8> = blocks.flat_map(|(at, block)| self.sum(at, block)).collect();
        file.write_all_at(&sums, at % CHUNK / BLOCK * SUM_BYTES)?;
        Ok(true)
    }

    fn open_file(&self, at: u64, access: OFlags) -> io::Result<File> {
        let (name, flags) =
            (format!("{:x}", at / CHUNK), access | OFlags::NOFOLLOW | OFlags::CLOEXEC);
        Ok(openat(&self.directory, name, flags, Mode::RUSR | Mode::WUSR)?.into())
    }

    fn sum(&self, at: u64, block: &[u8]) -> [u8; SUM_BYTES as usize] {
        let mut digest = Digest::new(CrcAlgorithm::Crc64Nvme);
        [self.identity.as_bytes(), &at.to_le_bytes(), block]
            .iter()
            .for_each(|it| digest.update(it));
        digest.finalize().to_le_bytes()
    }
}

/// Fills `buffer` from `offset`, with zeros beyond the end of the file.
fn read_padded(file: &File, mut buffer: &mut [u8], mut offset: u64) -> io::Result<()> {
    while !buffer.is_empty() {
        let count = file.read_at(buffer, offset)?;
        if count == 0 {
            buffer.fill(0);
            break;
        }
        (buffer, offset) = (&mut buffer[count..], offset + count as u64);
    }
    Ok(())
}
