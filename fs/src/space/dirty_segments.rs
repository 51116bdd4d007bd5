//! Space segments whose free extents may hold data at unknown places. The next owner of such a
//! segment discards all of them before it allocates one.
//!
//! A recovery that marks segments also writes a random value to the *cleaning request*. The orphan
//! sweeper then frees their space, even if no mount takes them.

use blockstore::{Durability, PAGE, SECTOR, VirtualDisk};
use bytes::Bytes;
use world::World;

use crate::{
    disk::{read_unless_damaged, slots},
    error::Error,
    layout::{
        bitmap::Bitmap,
        geometry::{CLEANING_REQUEST, SEGMENTS, SegmentNo},
    },
};

/// The bytes of bitmap space of each segment, and the segments that are read with one request.
const SEGMENT_BYTES: u64 = 64 * PAGE;
const SEGMENTS_PER_READ: u32 = 8;

/// Whether a recovery has marked segments since the last
/// [cleaning](crate::Fs::clean_dirty_segments).
///
/// # Errors
/// If the disk fails.
pub async fn need_cleaning(disk: &dyn VirtualDisk) -> Result<bool, Error> {
    Ok(read_request(disk).await?.is_some())
}

/// Marks `segment` as dirty. The caller must flush the disk.
pub(crate) async fn mark(disk: &dyn VirtualDisk, segment: SegmentNo) -> Result<(), Error> {
    let at = segment.space_head();
    let mut map = Bitmap::decode(&disk.read(at, PAGE).await?)?;
    map.set_dirty(true);
    Ok(disk.write(at, vec![Bytes::copy_from_slice(map.bytes())], Durability::Later).await?)
}

/// Makes the orphan sweeper discard the free extents of all dirty segments.
///
/// # Errors
/// If the disk fails.
pub async fn request_cleaning(world: &World, disk: &dyn VirtualDisk) -> Result<(), Error> {
    let mut page = vec![0; PAGE as usize];
    world.rng().fill(&mut page[..16]);
    Ok(disk.write(CLEANING_REQUEST, vec![Bytes::from(page)], Durability::Now).await?)
}

/// The current request, if there is one. An unreadable one only delays the return of space.
pub(crate) async fn read_request(disk: &dyn VirtualDisk) -> Result<Option<Bytes>, Error> {
    let sector = read_unless_damaged(disk, CLEANING_REQUEST, SECTOR).await?;
    Ok(sector.iter().any(|byte| *byte != 0).then_some(sector))
}

/// Removes `request`, unless a recovery has replaced it. If one does so during this call, its
/// segments wait for their next owner or the next request.
pub(crate) async fn end_request(disk: &dyn VirtualDisk, request: &Bytes) -> Result<(), Error> {
    if read_request(disk).await?.as_ref() == Some(request) {
        let zeros = Bytes::from(vec![0; PAGE as usize]);
        disk.write(CLEANING_REQUEST, vec![zeros], Durability::Now).await?;
    }
    Ok(())
}

/// The segments that are marked on the disk. The scan takes no locks, and ends at a gap that is
/// longer than [`crate::search`] leaves.
pub(crate) async fn list(disk: &dyn VirtualDisk) -> Result<Vec<SegmentNo>, Error> {
    let max_gap = slots::count(disk).await?;
    let mut gap = 0;
    let mut dirty = Vec::new();
    for first in (0..SEGMENTS).step_by(SEGMENTS_PER_READ as usize).filter_map(SegmentNo::new) {
        if gap > max_gap {
            break;
        }
        let length = u64::from(SEGMENTS_PER_READ) * SEGMENT_BYTES;
        let bytes = disk.read(first.space_head(), length).await?;
        let segments = (first.get()..).map_while(SegmentNo::new);
        for (segment, pages) in segments.zip(bytes.as_chunks::<{ SEGMENT_BYTES as usize }>().0) {
            // A page that was ever written starts with a magic number.
            let is_blank =
                pages.as_chunks::<{ PAGE as usize }>().0.iter().all(|page| page[..4] == [0; 4]);
            gap = if is_blank { gap + 1 } else { 0 };
            if Bitmap::decode(&pages[..PAGE as usize]).is_ok_and(|head| head.is_dirty()) {
                dirty.push(segment);
            }
        }
    }
    Ok(dirty)
}
