//! The step of a recovery that restores the rule that a free extent reads as zeros.
//!
//! The dead session's [write intents](crate::layout::write_intents) say where it may have left
//! data, and the free extents there are discarded. If that is impossible, its space segments are
//! [marked as dirty](crate::dirty_segments) instead.

use std::{collections::BTreeSet, ops::Range};

use blockstore::{CHUNK, Offset, PAGE, SECTOR, VirtualDisk};
use futures_util::{StreamExt, TryStreamExt, stream};
use lockservice::SessionId;
use world::World;

use crate::{
    bug::Bug,
    error::Error,
    layout::{
        bitmap::Bitmap,
        geometry::{Extent, ExtentKind, MAX_CLASS, SegmentNo, class_slots},
        write_intents,
    },
    space::dirty_segments,
    timing::CHAIN_PROBE_TIMEOUT,
};

/// The most requests in flight.
const MAX_CONCURRENT_REQUESTS: usize = 16;
/// The most chunks that a recovery discards itself.
const MAX_CHUNKS: usize = 256;

/// Clears the free extents of `segments`, which the fenced session `dead` holds together with the
/// journal `slots`. Its journal must be replayed. The caller must flush the disk afterwards.
pub(super) async fn clear(
    world: &World,
    disk: &dyn VirtualDisk,
    dead: SessionId,
    slots: &[u32],
    segments: &[SegmentNo],
) -> Result<(), Error> {
    if segments.is_empty() || Bug::SkipMark.is_enabled() {
        return Ok(());
    }
    let outcome = match read_intents(disk, dead, slots).await {
        Ok(Some(intents)) => discard_free(world, disk, &intents, segments).await,
        other => other.map(|_| false),
    };
    if outcome == Ok(true) {
        return Ok(());
    }
    let reason = outcome.err().map(tracing::field::display);
    tracing::info!(session = dead.0, reason, "free space of a dead session will be cleared later");
    for segment in segments {
        dirty_segments::mark(disk, *segment).await?;
    }
    dirty_segments::request_cleaning(world, disk).await
}

/// Returns `None` if the session has kept no list, as earlier releases do not.
async fn read_intents(
    disk: &dyn VirtualDisk,
    dead: SessionId,
    slots: &[u32],
) -> Result<Option<Vec<Range<u64>>>, Error> {
    let [slot] = slots else { return Ok(None) };
    let bytes = disk.read(write_intents::address(*slot), write_intents::BYTES as u64).await?;
    Ok(write_intents::decode(&bytes, dead).filter(|_| !Bug::IntentsIgnored.is_enabled()))
}

/// Discards the free extents of `segments` within `intents`. Returns `false`, and discards nothing,
/// if that could delay the recovery for long.
async fn discard_free(
    world: &World,
    disk: &dyn VirtualDisk,
    intents: &[Range<u64>],
    segments: &[SegmentNo],
) -> Result<bool, Error> {
    let classes = segments.iter().flat_map(|it| (0..=MAX_CLASS).map(|class| (*it, class)));
    let firsts: Vec<Extent> = classes
        .filter_map(|(segment, class)| Extent::new(ExtentKind::Data, class, segment, 0))
        .collect();
    let free: Vec<Range<u64>> = stream::iter(firsts)
        .map(|first| free_ranges(disk, first, intents))
        .buffered(MAX_CONCURRENT_REQUESTS)
        .try_concat()
        .await?;
    let chunks = free.iter().flat_map(|range| range.start / CHUNK..range.end.div_ceil(CHUNK));
    let mut distinct = BTreeSet::new();
    for chunk in chunks {
        if distinct.insert(chunk) && distinct.len() > MAX_CHUNKS {
            return Ok(false);
        }
    }
    // A discard cannot be abandoned, because it could arrive after the extent has a new owner.
    let probes = stream::iter(distinct)
        .map(Ok)
        .try_for_each_concurrent(MAX_CONCURRENT_REQUESTS, |chunk| async move {
            disk.read(Offset(chunk * CHUNK), SECTOR).await.map(drop)
        });
    let Ok(probed) = world.until(world.clock.now() + CHAIN_PROBE_TIMEOUT, probes).await else {
        return Ok(false);
    };
    probed?;
    // Each discard runs to its end, so that the caller's flush covers all of them.
    let discards = stream::iter(free).map(|it| disk.discard(Offset(it.start), it.end - it.start));
    let results: Vec<_> = discards.buffer_unordered(MAX_CONCURRENT_REQUESTS).collect().await;
    results.into_iter().collect::<Result<(), _>>()?;
    Ok(true)
}

/// The free parts of `intents` among the extents of the class and segment of `first`, in slot 0.
async fn free_ranges(
    disk: &dyn VirtualDisk,
    first: Extent,
    intents: &[Range<u64>],
) -> Result<Vec<Range<u64>>, Error> {
    let slots = class_slots(first.class());
    let listed_parts = |from: u32, to: u32| {
        let [start, end] =
            [from, to].map(|slot| first.address().0 + u64::from(slot) * first.bytes());
        intents
            .iter()
            .map(move |it| it.start.max(start)..it.end.min(end))
            .filter(|it| !it.is_empty())
    };
    if listed_parts(0, slots).next().is_none() {
        return Ok(Vec::new());
    }
    let bitmap = Bitmap::decode(&disk.read(first.map(), PAGE).await?)?;
    Ok(bitmap.gaps(slots).into_iter().flat_map(|(from, to)| listed_parts(from, to)).collect())
}
