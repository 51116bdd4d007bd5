//! Decides whether a volume may be formatted. Only a volume that the map records as new is
//! formatted: a superblock of zeros can also mean lost blocks or a wrong map.

use std::sync::Arc;

use blockstore::{PAGE, VirtualDisk, map::MapClient};
use fs::layout::{
    geometry::{INODE_BYTES, InodeNo, SUPERBLOCK},
    inode::Inode,
};
use world::Time;

use crate::{
    error::{Context as _, Error, map_error},
    restore_mark, status,
    volume_ref::VolumeRef,
};

/// Whether the superblock reads as zeros. Fails while the volume is half restored.
pub(crate) async fn is_blank(disk: &Arc<dyn VirtualDisk>) -> Result<bool, Error> {
    let page = disk.read(SUPERBLOCK, PAGE).await.or_failed("cannot read the superblock")?;
    if fs::restore::is_marked(&page) {
        return Err(restore_mark::refusal());
    }
    Ok(page.iter().all(|byte| *byte == 0))
}

/// Fails unless the volume has a superblock or is new. The caller holds the volume lock.
pub(crate) async fn check_formattable(
    map: &MapClient,
    volume: &VolumeRef,
    disk: &Arc<dyn VirtualDisk>,
    deadline: Time,
) -> Result<(), Error> {
    // Read the status first: a client writes the superblock before it sets `formatted`.
    let status = status::fetch(map, deadline).await?;
    status::check_not_suspended(&status)?;
    let is_formatted = if volume.is_main() {
        status.formatted
    } else {
        let catalog = map.catalog(deadline).await.map_err(map_error)?;
        catalog.find_volume(&volume.name).is_none_or(|named| named.is_formatted)
    };
    // A version 4 map has no record of the format, so the root directory is evidence too.
    if !is_blank(disk).await? || !(is_formatted || has_used_root(disk).await?) {
        return Ok(());
    }
    Err(Error::Refused(
        "the volume has a file system, but its superblock reads as zeros, so it is not formatted \
         again: the block servers have lost data. Start them on their original data directories"
            .to_owned(),
    ))
}

/// Whether a mount has changed the root directory. An interrupted format leaves a root that was
/// written under no lock grant.
async fn has_used_root(disk: &Arc<dyn VirtualDisk>) -> Result<bool, Error> {
    let block = disk.read(InodeNo::ROOT.address(), INODE_BYTES).await;
    let block = block.or_failed("cannot read the root directory")?;
    Ok(Inode::decode(&block).map_or(true, |root| root.is_some_and(|root| root.version.grant != 0)))
}
