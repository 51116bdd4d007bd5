//! Items for Plumeria's own crates. They are no part of the API.

use std::time::Duration;

use blockstore::{CHUNK, Offset, VirtualDisk, internal::Direction};
use bytes::Bytes;
use lockservice::Span;
use serde::{Deserialize, Serialize};
use world::World;

pub use crate::space::census::inodes_on;
pub use crate::{
    coherence::advisory::turn_locks::LOCK_TURNS,
    error::FileError,
    files::{FilePath, Handle, Links, Place, Removal, Target, View, is_outage},
    fsck::salvage::losses::find_incomplete_files,
    layout::{geometry::METADATA_ADDRESSES, restore_evidence::RestoreEvidence},
    ops::{
        Changes, SETGID, SETUID, STICKY,
        acl::acl_of_mode,
        lookup::{add_reference, cache_limit, expecting, kept_file, release_kept},
        removal_stamp::{RemovalStamp, locked_removal_stamp, removal_stamp},
        sync::is_saved,
        xattr::is_supported_xattr,
    },
    path::escaped_path,
    prefetch::without_lock_prefetch,
    snapshots::listing::{ListedSnapshot, SnapshotListing, UndoReply},
    state::contention::{MovingLock, SharingPattern},
    tree_scan::{TreeEntry, scan_tree},
    txn::guard::{ExpectedFiles, FileId, Guard, Subject, guarded},
};
use crate::{
    error::Error,
    fs::Fs,
    layout::{
        geometry::{Block, InodeNo, is_data_page, is_file_data},
        quota::RESERVED_SEGMENT,
    },
    permissions::User,
    space::dirty_segments,
    types::Attributes,
};

/// Whether the chunk with this number holds anything but the contents of files.
#[must_use]
pub const fn is_metadata_chunk(chunk: u64) -> bool {
    !is_file_data(Offset(chunk.wrapping_mul(CHUNK)))
}

/// Whether all that the chunk with this number can hold belongs to files: their contents, entries and
/// attributes. A page there that no file has is free.
#[must_use]
pub fn belongs_to_files(chunk: u64) -> bool {
    let start = Offset(chunk.wrapping_mul(CHUNK));
    match Block::at(start) {
        Some(Block::Page(extent, _)) => extent.segment().get() != RESERVED_SEGMENT,
        _ => is_data_page(start),
    }
}

/// Releases the locks of `inodes`, so that no other client waits for them if this one stalls.
///
/// # Errors
/// If the session has ended, or a release takes too long.
pub async fn release_locks(fs: &Fs, inodes: &[InodeNo]) -> Result<(), Error> {
    let locked = inodes.iter().filter(|ino| ino.is_valid() && !ino.is_in_snapshots());
    let releases = locked.map(|ino| fs.ctx.locks.give_up(Span::one(ino.lock())));
    futures_util::future::try_join_all(releases).await?;
    Ok(())
}

/// [`Fs::write_mapped`] and [`Fs::fsync`], which a revocation counts as one write.
///
/// # Errors
/// As those two.
pub async fn write_mapped_durably(
    fs: &Fs,
    ino: InodeNo,
    offset: u64,
    data: Bytes,
) -> Result<(), Error> {
    let _writing = fs.invalidator.begin_mapped_write(ino);
    fs.write_mapped(ino, offset, data).await?;
    fs.fsync(ino).await
}

/// How many bytes programs may change through mappings before the kernel must pass some to `fs`.
#[must_use]
pub fn kernel_dirty_limit(fs: &Fs) -> u64 {
    let throttle = &mut fs.ctx.state.lock().throttle;
    throttle.follow(fs.ctx.disk.flow(Direction::Write));
    throttle.kernel_limit(fs.ctx.config.cache_bytes)
}

/// How long `fs` may still use its locks, unless its lease is renewed.
#[must_use]
pub fn lease_left(fs: &Fs) -> Duration {
    fs.ctx.valid_until().since(fs.ctx.world.clock.now())
}

/// At most `limit` files whose locks keep moving, most frequent first.
#[must_use]
pub fn moving_locks(fs: &Fs, limit: usize) -> Vec<MovingLock> {
    fs.ctx.state.lock().contention.moving_locks(limit, fs.ctx.world.clock.now())
}

/// An attribute like those of [`crate::control`], with an empty value. A directory has it only while
/// it [is saved](is_saved).
pub const SAVED: &str = "system.plumeria.saved";

/// As [`crate::control::SYNC`], but a loss stays unreported, because the caller may have stopped waiting.
pub const WRITE_BACK: &str = "system.plumeria.write_back";

/// Reading this attribute acknowledges the loss that [`WRITE_BACK`] has returned. It never waits.
pub const ACKNOWLEDGE_LOSS: &str = "system.plumeria.acknowledge_loss";

/// How a mount serves the readers that its daemon cannot inspect. Those are *hidden*.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReadPath {
    /// No reader is hidden.
    #[default]
    Cached,
    /// All read-only descriptors bypass the page cache.
    Direct,
    /// Those of hidden readers bypass the page cache.
    DirectIfHidden,
    /// Hidden readers use the page cache, because the kernel could not map their files otherwise.
    CachedEvenIfHidden,
    /// The daemon cannot open the files of hidden readers, which it must do after a truncation.
    Unreachable,
}

impl ReadPath {
    /// What an operator should know about it.
    #[must_use]
    pub const fn notice(self) -> Option<&'static str> {
        match self {
            Self::Cached => None,
            Self::Direct => Some("reads bypass the page cache, because of the option direct_read"),
            Self::DirectIfHidden => Some(
                "reads bypass the page cache for programs that the daemon cannot inspect, which is \
                 slower; a daemon of root in the host's PID namespace can inspect all",
            ),
            Self::CachedEvenIfHidden => Some(
                "for programs that the daemon cannot inspect, it opens truncated files itself to \
                 correct the page cache",
            ),
            Self::Unreachable => Some(
                "the daemon has no path to its mount, so programs that it cannot inspect can read \
                 zeros from a file that was just truncated",
            ),
        }
    }

    /// How to make it safe, if it is not.
    #[must_use]
    pub fn remedy(self) -> Option<&'static str> {
        (self == Self::Unreachable)
            .then_some("unmount what covers the daemon's mount point, or mount the volume again")
    }
}

/// Makes the orphan sweeper discard the free extents of all dirty segments.
///
/// # Errors
/// If the disk fails.
pub async fn request_cleaning(world: &World, disk: &dyn VirtualDisk) -> Result<(), Error> {
    dirty_segments::request_cleaning(world, disk).await
}

/// The snapshots that `fs` shows.
///
/// # Errors
/// [`Error::NotSupported`] if it shows none, or if the cluster fails.
pub async fn snapshot_listing(fs: &Fs) -> Result<SnapshotListing, Error> {
    fs.snapshots.source().ok_or(Error::NotSupported)?.listing().await
}

/// As [`snapshot_listing`], for the snapshots that were taken before a restore.
///
/// # Errors
/// As for [`snapshot_listing`].
pub async fn undo_listing(fs: &Fs) -> Result<SnapshotListing, Error> {
    fs.snapshots.source().ok_or(Error::NotSupported)?.undo_listing().await
}

/// Takes a snapshot before a restore into `fs`.
pub async fn take_undo_snapshot(fs: &Fs) -> UndoReply {
    match fs.snapshots.source().filter(|_| fs.is_writable()) {
        Some(source) => source.take_undo_snapshot().await,
        None => UndoReply::Refused("the mount is read-only".to_owned()),
    }
}

/// Whether `error` says that something on the volume is unreadable or inconsistent.
#[must_use]
pub const fn is_damage(error: &Error) -> bool {
    matches!(error, Error::Damaged(_) | Error::Disk(blockstore::Error::Damaged { .. }))
}

/// The number that a file of a snapshot had in the volume. Other numbers stay as they are.
#[must_use]
pub fn without_snapshot(ino: InodeNo) -> InodeNo {
    ino.split_snapshot().map_or(ino, |(_, inner)| inner)
}

/// Whether the mode of `file` and its `acl` give `user` the permissions in `wants`. Root is no exception.
#[must_use]
pub fn is_granted(user: &User, file: &Attributes, acl: &[u8], wants: u32) -> bool {
    user.is_granted(file.uid, file.gid, file.mode, acl, wants)
}
