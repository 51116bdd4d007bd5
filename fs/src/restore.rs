//! What a copy of a volume's blocks needs to become a file system in another cluster. See
//! `docs/internals/snapshots.md#a-restore`.
//!
//! While the blocks are written, the superblock has the feature bit `Features::RESTORING`. No
//! release supports that bit, so none mounts, checks or formats the volume.

use blockstore::{CHUNK, Durability, Offset, PAGE, VirtualDisk};
use bytes::Bytes;
use lockservice::{Locks, Mode, Span};
use world::World;

use crate::{
    bug::Bug,
    disk::cache_token,
    error::Error,
    features,
    layout::{
        Damaged,
        features::{Features, LOCK_EVERY_WRITER},
        geometry::{
            Block, INODE_BYTES, InodeNo, JOURNAL_SLOTS, RESTORE_RECORD, SUPERBLOCK, is_data_page,
            is_session_state,
        },
        hash::HashKey,
        inode::{InodeBlock, Timestamp},
        superblock::{self, FORMAT, FORMAT_WITH_FEATURES, Superblock},
        version::{Version, read_header, write_header},
    },
};

/// The version of all restored metadata. Grants start at 1, so every later change is newer.
const RESTORED_VERSION: Version = Version { grant: 0, counter: 1 };

/// The superblock until the restore has written the real one.
const PLACEHOLDER: Superblock = Superblock {
    format: FORMAT,
    volume: 0,
    log_slots: JOURNAL_SLOTS,
    hash_key: HashKey([0, 0]),
    birth: Timestamp { seconds: 0, nanos: 0 },
};

/// Whether a backup of a file system includes the chunk with this number. It leaves out whatever
/// names sessions and grants, because those recur in another cluster.
#[must_use]
pub const fn is_backed_up(chunk: u64) -> bool {
    let at = Offset(chunk.wrapping_mul(CHUNK));
    !is_session_state(at) && at.0 != RESTORE_RECORD.0
}

/// Whether the superblock `page` is that of an unfinished restore.
#[must_use]
pub fn is_marked(page: &[u8]) -> bool {
    superblock::features(page).is_ok_and(|features| features.contains(Features::RESTORING))
}

/// Whether a restore of the volume has begun and not finished.
///
/// # Errors
/// If the disk fails.
pub async fn is_unfinished(disk: &dyn VirtualDisk) -> Result<bool, Error> {
    Ok(is_marked(&crate::disk::read_unless_damaged(disk, SUPERBLOCK, PAGE).await?))
}

/// Whether the volume has a file system with nothing but a bare root directory.
///
/// # Errors
/// If the disk fails, or the root directory is damaged.
pub async fn is_empty(disk: &dyn VirtualDisk) -> Result<bool, Error> {
    let root = InodeBlock::decode(&disk.read(InodeNo::ROOT.address(), INODE_BYTES).await?)?;
    Ok(root.is_some_and(|root| root.size == 0 && !root.has_xattrs()))
}

/// Durably marks the volume as being restored. No client may be connected, or await recovery.
///
/// # Errors
/// If the disk fails.
pub async fn begin(disk: &dyn VirtualDisk) -> Result<(), Error> {
    let mut page = crate::disk::read_unless_damaged(disk, SUPERBLOCK, PAGE).await?.to_vec();
    if !matches!(Superblock::decode(&page), Ok(Some(found)) if found.is_known_format()) {
        page = PLACEHOLDER.encode().to_vec();
    }
    set_mark(&mut page, !Bug::RestoreUnmarked.is_enabled())?;
    Ok(disk.write(SUPERBLOCK, vec![page.into()], Durability::Now).await?)
}

/// The bytes to write in place of the pages `data`, which a backup has at `at`.
///
/// Replay applies a change only if it is newer than the block. The versions in a backup have the
/// grants of another cluster, which may be higher than all of this one, so they are reset.
///
/// # Errors
/// If `data` has a superblock that this program could not mount.
pub fn convert(at: Offset, data: Bytes) -> Result<Bytes, Error> {
    let last_page = Offset(at.0.saturating_add((data.len() as u64).saturating_sub(PAGE)));
    if data.is_empty() || (is_data_page(at) && is_data_page(last_page)) {
        return Ok(data);
    }
    let mut data = data.to_vec();
    if at == SUPERBLOCK {
        let page = data.get_mut(..PAGE as usize).ok_or(Error::Invalid)?;
        features::check_supported(superblock::features(page)?, true)?;
        set_mark(page, !Bug::RestoreUnmarked.is_enabled())?;
    }
    for (index, sector) in (0..).zip(data.as_chunks_mut::<{ INODE_BYTES as usize }>().0) {
        // A damaged header stays as it is, for `fsck` to find.
        if Block::at(Offset(at.0.saturating_add(index * INODE_BYTES))).is_some()
            && let Ok(Some((kind, version))) = read_header(sector)
            && !Bug::RestoreKeepsVersions.is_enabled()
        {
            write_header(sector, kind, version.min(RESTORED_VERSION));
        }
    }
    Ok(data.into())
}

/// Checks that the restore has written a superblock, and makes read replicas drop their caches at
/// their next step: restored inodes all have the same version.
///
/// # Errors
/// If there is no superblock, or the disk fails.
pub async fn seal(world: &World, disk: &dyn VirtualDisk) -> Result<(), Error> {
    let found = Superblock::decode(&disk.read(SUPERBLOCK, PAGE).await?)?;
    if found.is_none_or(|found| found.volume == PLACEHOLDER.volume) {
        return Err(Damaged("backup: it has no superblock").into());
    }
    if Bug::RestoreKeepsCacheToken.is_enabled() {
        return Ok(());
    }
    cache_token::renew(world, disk).await
}

/// Durably makes the volume usable. All restored blocks must be durable, and [sealed](seal).
///
/// # Errors
/// If the disk fails.
pub async fn finish(disk: &dyn VirtualDisk) -> Result<(), Error> {
    let mut page = disk.read(SUPERBLOCK, PAGE).await?.to_vec();
    set_mark(&mut page, false)?;
    Ok(disk.write(SUPERBLOCK, vec![page.into()], Durability::Now).await?)
}

fn set_mark(page: &mut [u8], is_set: bool) -> Result<(), Damaged> {
    let mut features = superblock::features(page)?;
    features.incompatible &= !Features::RESTORING.incompatible;
    if is_set {
        features = features.union(Features::RESTORING);
    }
    let format = if features == Features::NONE { FORMAT } else { FORMAT_WITH_FEATURES };
    let sector = superblock::updated(page, format, features)?;
    page[..sector.len()].copy_from_slice(&sector);
    Ok(())
}

/// Detects whether a writer connects, without delaying it or a snapshot.
pub struct WriterWatch<'a>(&'a dyn Locks);

impl<'a> WriterWatch<'a> {
    /// Returns `None` if a writer is connected or awaits recovery. The session's holder must give
    /// locks up on request.
    ///
    /// # Errors
    /// If the lock service fails.
    pub async fn start(locks: &'a dyn Locks) -> Result<Option<Self>, Error> {
        let pin = locks.try_acquire(Span::one(LOCK_EVERY_WRITER), Mode::Exclusive).await?;
        Ok(pin.map(|_| Self(locks)))
    }

    /// Whether no writer has connected since the start.
    #[must_use]
    pub fn is_quiet(&self) -> bool {
        self.0.held(LOCK_EVERY_WRITER, Mode::Exclusive).is_some()
    }
}
