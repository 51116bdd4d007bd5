//! Finds the orphans that no mount will free, without a file system.
//!
//! An orphan is an inode that has no name and is not freed yet. The mount that deleted it frees it
//! after the last close. If that mount ends first, only the orphan bitmap knows of it. A bitmap on
//! the disk may lag behind its holder's cache, but has all orphans of sessions that have ended.
//!
//! The functions that take locks are for a session whose holder caches nothing.

use std::time::Duration;

use blockstore::{PAGE, VirtualDisk};
use futures_util::{TryStreamExt, stream};
use lockservice::{Locks, Mode, Name, Span};
use world::World;

use crate::{
    error::Error,
    layout::{bitmap::Bitmap, geometry::InodeNo, span::covering_spans},
    space::census::Walk,
};

/// The time for a segment's owner to release the open locks that it does not need.
const RELEASE_DELAY: Duration = Duration::from_millis(20);
/// The most lock requests in flight. The clerk sends them in batches.
const MAX_CONCURRENT_REQUESTS: usize = 128;
/// The most orphans whose locks are held at once.
const MAX_BATCH_INODES: usize = 2048;
/// A mount frees a closed orphan of its own within this time, unless it is busy freeing others.
const FREEING_TIMEOUT: Duration = Duration::from_secs(6);
const FREEING_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The orphans in the bitmaps on the disk, in ascending order. Skips damaged bitmaps.
///
/// # Errors
/// If the disk fails.
pub async fn list(disk: &dyn VirtualDisk) -> Result<Vec<InodeNo>, Error> {
    let mut walk = Walk::default();
    let mut orphans = Vec::new();
    while walk.ahead().is_some() {
        for maps in walk.read(disk).await? {
            let bits = maps.orphans.iter().flat_map(Bitmap::ones);
            orphans.extend(bits.filter_map(|bit| InodeNo::new(maps.segment, bit)));
        }
    }
    Ok(orphans)
}

/// Those of the sorted `inos` that are still in the orphan bitmaps. With `locks`, the holders of
/// the bitmaps write them back first.
///
/// # Errors
/// If the disk or the lock service fails.
pub async fn still_listed(
    disk: &dyn VirtualDisk,
    locks: Option<&dyn Locks>,
    inos: &[InodeNo],
) -> Result<Vec<InodeNo>, Error> {
    let mut listed = Vec::new();
    for inos in inos.chunk_by(|ino, next| ino.segment() == next.segment()) {
        let segment = inos[0].segment();
        if let Some(locks) = locks {
            pass_through(locks, &[segment.inode_map_lock()], Mode::Shared).await?;
        }
        if let Ok(bitmap) = Bitmap::decode(&disk.read(segment.orphan_map(), PAGE).await?) {
            listed.extend(inos.iter().filter(|ino| bitmap.get(ino.index())));
        }
    }
    Ok(listed)
}

/// Those of the sorted `inos` that no mount has open. Asking again about an open file revokes no
/// lock.
///
/// # Errors
/// If the lock service fails.
pub async fn closed(
    world: &World,
    locks: &dyn Locks,
    inos: &[InodeNo],
) -> Result<Vec<InodeNo>, Error> {
    let has_open_lock = |ino: &&InodeNo| locks.held(ino.open_lock(), Mode::Exclusive).is_some();
    let mut closed = Vec::new();
    for batch in inos.chunks(MAX_BATCH_INODES) {
        let open_locks: Vec<Name> = batch.iter().map(|ino| ino.open_lock()).collect();
        request_open_locks(world, locks, open_locks.clone()).await?;
        // A mount takes the open lock only when it loses the inode's lock.
        let inodes: Vec<Name> = batch.iter().filter(has_open_lock).map(|ino| ino.lock()).collect();
        pass_through(locks, &inodes, Mode::Exclusive).await?;
        closed.extend(batch.iter().filter(has_open_lock));
        let spans = stream::iter(covering_spans(&open_locks, 1).into_iter().map(Ok));
        spans.try_for_each_concurrent(MAX_CONCURRENT_REQUESTS, |span| locks.give_up(span)).await?;
    }
    Ok(closed)
}

/// The orphans that no mount has open or is freeing. Waits while their number falls, and a few
/// seconds longer.
///
/// # Errors
/// If the disk or the lock service fails.
pub async fn abandoned(
    world: &World,
    disk: &dyn VirtualDisk,
    locks: &dyn Locks,
) -> Result<Vec<InodeNo>, Error> {
    let mut remaining = closed(world, locks, &list(disk).await?).await?;
    let mut last_progress = world.clock.now();
    while !remaining.is_empty() && world.clock.now().since(last_progress) < FREEING_TIMEOUT {
        world.clock.sleep(FREEING_POLL_INTERVAL).await;
        let listed = still_listed(disk, Some(locks), &remaining).await?;
        if listed.len() < remaining.len() {
            last_progress = world.clock.now();
        }
        remaining = listed;
    }
    // A freed inode's number may belong to a new, open orphan by now.
    closed(world, locks, &remaining).await
}

/// Takes exclusively those of the open locks `names` that no other mount holds for an open file.
pub(crate) async fn request_open_locks(
    world: &World,
    locks: &dyn Locks,
    mut names: Vec<Name>,
) -> Result<(), Error> {
    names.retain(|name| locks.held(*name, Mode::Exclusive).is_none());
    if names.is_empty() {
        return Ok(());
    }
    locks.hint(&names, Mode::Exclusive).await?;
    names.retain(|name| locks.held(*name, Mode::Exclusive).is_none());
    if names.is_empty() {
        return Ok(());
    }
    names.sort_unstable();
    // The segment's owner holds the open locks of all its inodes. A shared request makes it
    // release the unused ones, and does not disturb mounts that have a file open.
    pass_through(locks, &names, Mode::Shared).await?;
    world.clock.sleep(RELEASE_DELAY).await;
    Ok(locks.hint(&names, Mode::Exclusive).await?)
}

/// Acquires and releases the sorted `names`, which revokes them from conflicting holders.
async fn pass_through(locks: &dyn Locks, names: &[Name], mode: Mode) -> Result<(), Error> {
    let pass = |span: Span| async move {
        drop(locks.acquire(span, span, mode).await?);
        locks.give_up(span).await
    };
    let spans = stream::iter(covering_spans(names, 1).into_iter().map(Ok));
    Ok(spans.try_for_each_concurrent(MAX_CONCURRENT_REQUESTS, pass).await?)
}
