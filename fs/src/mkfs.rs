//! Formats a volume: writes the root directory, then the superblock.
//!
//! A formatted volume is never formatted again. The caller must ensure that no other client formats
//! the volume concurrently.

use std::sync::Arc;

use blockstore::{Durability, Offset, PAGE, VirtualDisk};
use bytes::Bytes;
use world::World;

use crate::{
    error::{Error, Refusal},
    layout::{
        bitmap::Bitmap,
        features::Features,
        geometry::{InodeNo, JOURNAL_SLOTS, SUPERBLOCK},
        hash::HashKey,
        inode::{FileType, Inode, Timestamp},
        superblock::{FORMAT, Superblock, features},
        version::Version,
    },
};

/// The ownership and mode of the root directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Root {
    /// The owner.
    pub uid: u32,
    /// The group.
    pub gid: u32,
    /// The permission bits.
    pub mode: u32,
}

/// Reads the superblock of the volume on `disk`.
///
/// # Errors
/// If the volume is not formatted, or in a format that this program does not know.
pub async fn superblock(disk: &Arc<dyn VirtualDisk>) -> Result<Superblock, Error> {
    Ok(read_superblock(disk).await?.ok_or(Refusal::NotFormatted)?)
}

/// Formats the volume on `disk`, unless it is already formatted. Returns the superblock and whether
/// it is new.
///
/// # Errors
/// If the volume holds other data, or the disk fails.
#[world::compile_once]
pub async fn format(
    world: &World,
    disk: &Arc<dyn VirtualDisk>,
    root: Root,
) -> Result<(Superblock, bool), Error> {
    if let Some(superblock) = read_superblock(disk).await? {
        return Ok((superblock, false));
    }
    let wall = world.clock.wall();
    let birth = Timestamp { seconds: wall.seconds, nanos: wall.nanos };
    let version = Version { grant: 0, counter: 1 };

    let mut inode =
        Inode::new(FileType::Directory.mode_bits() | (root.mode & 0o7777), root.uid, root.gid);
    inode.version = version;
    inode.links = 2;
    inode.parent = InodeNo::ROOT;
    inode.generation = 1;
    (inode.atime, inode.mtime, inode.ctime, inode.btime) = (birth, birth, birth, birth);
    write_block(disk, InodeNo::ROOT.address(), &inode.encode(), Durability::Later).await?;

    let mut bitmap = Bitmap::blank();
    bitmap.set_version(version);
    bitmap.put(InodeNo::ROOT.index(), true);
    write_block(disk, InodeNo::ROOT.segment().inode_map(), bitmap.bytes(), Durability::Later)
        .await?;
    disk.flush().await?;

    let mut volume = [0; 16];
    world.rng().fill(&mut volume);
    let superblock = Superblock {
        format: FORMAT,
        volume: u128::from_le_bytes(volume),
        log_slots: JOURNAL_SLOTS,
        hash_key: HashKey([world.rng().next_u64(), world.rng().next_u64()]),
        birth,
    };
    write_block(disk, SUPERBLOCK, &superblock.encode(), Durability::Now).await?;
    Ok((superblock, true))
}

async fn read_superblock(disk: &Arc<dyn VirtualDisk>) -> Result<Option<Superblock>, Error> {
    let page = disk.read(SUPERBLOCK, PAGE).await?;
    if features(&page)?.contains(Features::RESTORING) {
        return Err(Refusal::Restoring.into());
    }
    match Superblock::decode(&page)? {
        Some(superblock) if !superblock.is_known_format() => {
            Err(Refusal::UnknownFormat(superblock.format).into())
        }
        found => Ok(found),
    }
}

async fn write_block(
    disk: &Arc<dyn VirtualDisk>,
    at: Offset,
    bytes: &[u8],
    durability: Durability,
) -> Result<(), Error> {
    disk.write(at, vec![Bytes::copy_from_slice(bytes)], durability).await?;
    Ok(())
}
