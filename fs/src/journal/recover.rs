//! Recovers a dead session by replaying its journal.
//!
//! 1. Fence the session at the block servers. If it had changes in progress, renew the
//!    [cache token](crate::disk::cache_token).
//! 2. Find its journal through the slot locks that it held, and [complete](super::seal) the ring.
//! 3. Apply each change that was made under a grant that the session still held, and that is newer
//!    than the block on the disk. List the unfinished [truncations].
//! 4. [Clear](super::stale_extents) the free extents in which it may have left data.
//! 5. Flush the disk, and only then clear the journal's header.
//!
//! Recovery can therefore be interrupted at any point and repeated. [Orphans](crate::orphans) stay
//! in the orphan bitmaps. The lock service decides which mount recovers a session, and when its
//! locks pass on.

use std::{collections::BTreeMap, sync::Arc};

use async_trait::async_trait;
use blockstore::{Durability, Fence, Offset, PAGE, SECTOR, VirtualDisk};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use lockservice::{Grant, Held, Mode, Name, RecoverError, Recoverer, SessionId, Span};
use world::World;

use super::{seal::seal, stale_extents};
use crate::{
    bug::Bug,
    disk::{ZEROS, cache_token},
    error::Error,
    features,
    journal::truncations,
    layout::{
        Damaged,
        features::Features,
        geometry::{
            Block, LOCK_BARRIER, LOCK_JOURNALS, LOCK_SPACE, MAX_JOURNAL_SLOTS, SegmentNo,
            journal_start,
        },
        inline::Inline,
        journal_header::JournalHeader,
        record::{Change, Lsn, Record},
        version::version_of,
    },
};

/// Blocks at most this far apart are read together.
const MAX_READ_GAP: u64 = 32 << 10;
/// The largest read or write.
const MAX_REQUEST_BYTES: u64 = 1 << 20;
/// The most requests in flight.
const MAX_CONCURRENT_REQUESTS: usize = 16;

/// Recovers dead sessions on one disk. Several recoveries can run concurrently.
pub struct Recovery {
    world: World,
    disk: Arc<dyn VirtualDisk>,
}

impl Recovery {
    /// Creates a recoverer for `disk`, which must be opened with the recovering session's fence.
    #[must_use]
    pub fn new(world: World, disk: Arc<dyn VirtualDisk>) -> Arc<Self> {
        Arc::new(Self { world, disk })
    }

    async fn run(&self, dead: SessionId, held: &[Held]) -> Result<(), Error> {
        let started = self.world.clock.now();
        // If no "recovered" line follows, this recovery was interrupted and another mount repeats
        // it.
        tracing::info!(session = dead.0, "recovering a dead session");
        let features = features::read(&self.disk).await?;
        if features.contains(Features::RESTORING) {
            // All journals were replayed before the restore began, and none can have been started.
            return Ok(self.disk.fence(Fence(dead.0)).await?);
        }
        // An incompatible feature may change the journal's format.
        features::check_supported(features, false)?;
        if !Bug::RecoverUnfenced.is_enabled() {
            self.disk.fence(Fence(dead.0)).await?;
        }
        self.world.fault_point("recovery: fenced").await;
        // The session may have overwritten file data in place, and not committed the inode.
        if was_writing(held) && !Bug::KeepCacheToken.is_enabled() {
            cache_token::renew(&self.world, &*self.disk).await?;
        }
        let mut records = 0;
        let mut blocks = 0;
        let mut slots = Vec::new();
        let count = crate::disk::slots::count(&*self.disk).await?;
        for slot in journal_slots(held).filter(|slot| *slot < count) {
            if !Bug::RecoverUnsealed.is_enabled() {
                seal(&*self.disk, dead, slot).await?;
            }
            self.world.fault_point("recovery: sealed").await;
            // `None` means that the session died before it started a journal in the slot.
            let Some(found) = scan(&self.disk, dead, slot).await? else { continue };
            records += found.len();
            let truncated = truncations::in_records(&found);
            blocks += replay(&self.disk, found, &|lock, grant| is_held(held, lock, grant)).await?;
            truncations::add(&*self.disk, slot, truncated).await?;
            slots.push(slot);
        }
        let locked: Vec<u32> = journal_slots(held).collect();
        let segments: Vec<SegmentNo> = space_segments(held).collect();
        stale_extents::clear(&self.world, &*self.disk, dead, &locked, &segments).await?;
        self.world.fault_point("recovery: replayed").await;
        if !Bug::LogBlankedEarly.is_enabled() {
            self.disk.flush().await?;
        }
        self.world.fault_point("recovery: flushed").await;
        for slot in slots {
            clear(&self.disk, slot).await?;
        }
        let took = self.world.clock.now().since(started);
        tracing::info!(session = dead.0, records, blocks, ?took, "recovered a dead session");
        Ok(())
    }
}

#[async_trait]
impl Recoverer for Recovery {
    async fn recover(&self, dead: SessionId, held: Vec<Held>) -> Result<(), RecoverError> {
        self.run(dead, &held).await.map_err(|error| {
            tracing::warn!(session = dead.0, %error, "recovery failed; it will be retried");
            RecoverError(Arc::new(error))
        })
    }
}

/// Durably marks the journal in `slot` as unused.
pub(crate) async fn clear(disk: &Arc<dyn VirtualDisk>, slot: u32) -> Result<(), Error> {
    let sector = Bytes::copy_from_slice(&JournalHeader::UNUSED.encode());
    Ok(disk.write(journal_start(slot), vec![sector], Durability::Now).await?)
}

pub(crate) fn journal_slots(held: &[Held]) -> impl Iterator<Item = u32> + '_ {
    let all = Span::segment(LOCK_JOURNALS, 0, MAX_JOURNAL_SLOTS);
    let spans = exclusive(held).filter_map(move |held| held.span.intersection(all));
    spans.flat_map(|span| span.start().index()..span.end().index())
}

pub(crate) fn space_segments(held: &[Held]) -> impl Iterator<Item = SegmentNo> + '_ {
    exclusive(held).filter(|held| held.span.start().kind() == LOCK_SPACE).flat_map(|held| {
        let last = held.span.end().0 - 1;
        (held.span.start().segment()..=Name(last).segment())
            .map_while(SegmentNo::new)
            .filter(move |segment| held.span.contains(segment.space_lock()))
    })
}

/// Whether the session had changed the volume since it last released the snapshot barrier.
fn was_writing(held: &[Held]) -> bool {
    held.iter().any(|held| held.mode == Mode::Shared && held.span.contains(LOCK_BARRIER))
}

fn exclusive(held: &[Held]) -> impl Iterator<Item = &Held> {
    held.iter().filter(|held| held.mode == Mode::Exclusive)
}

/// Reads the records of the journal of `session` in `slot`, oldest first. Returns `None` if the
/// slot has no journal of that session.
///
/// # Errors
/// If the disk fails, or a record with a valid checksum is malformed.
pub(crate) async fn scan(
    disk: &Arc<dyn VirtualDisk>,
    session: SessionId,
    slot: u32,
) -> Result<Option<Vec<Record>>, Error> {
    let sector = disk.read(journal_start(slot), SECTOR).await?;
    let Some(header) = JournalHeader::decode(&sector)? else { return Ok(None) };
    if header.session != session {
        return Ok(None);
    }
    let mut buffer = StreamBuffer::new(disk, slot, header);
    let mut records = Vec::new();
    let mut at = header.tail;
    loop {
        let boundary = Lsn(at.0.next_multiple_of(SECTOR));
        let mut found = buffer.record(session, at).await?;
        if found.is_none() && boundary != at {
            // The previous record ended a commit, and the next commit starts at a sector boundary.
            at = boundary;
            found = buffer.record(session, at).await?;
        }
        let Some((record, length)) = found else { return Ok(Some(records)) };
        records.push(record);
        at = Lsn(at.0 + length);
    }
}

/// A sliding buffer over the journal's stream.
struct StreamBuffer<'a> {
    disk: &'a Arc<dyn VirtualDisk>,
    start: Offset,
    header: JournalHeader,
    /// The position of `bytes` in the stream. Always a sector boundary.
    at: u64,
    bytes: Vec<u8>,
}

impl<'a> StreamBuffer<'a> {
    fn new(disk: &'a Arc<dyn VirtualDisk>, slot: u32, header: JournalHeader) -> Self {
        let start = Offset(journal_start(slot).0 + PAGE);
        let at = header.tail.0 / SECTOR * SECTOR;
        Self { disk, start, header, at, bytes: Vec::new() }
    }

    async fn record(
        &mut self,
        session: SessionId,
        at: Lsn,
    ) -> Result<Option<(Record, u64)>, Error> {
        self.fill(at.0, SECTOR).await?;
        let Some(length) = Record::length_at(self.bytes_from(at), session, at) else {
            return Ok(None);
        };
        if length as u64 > self.header.ring {
            return Ok(None);
        }
        self.fill(at.0, length as u64).await?;
        let record = Record::decode(self.bytes_from(at), session, at)?;
        Ok(record.map(|record| (record, length as u64)))
    }

    fn bytes_from(&self, at: Lsn) -> &[u8] {
        self.bytes.get((at.0 - self.at) as usize..).unwrap_or_default()
    }

    /// Drops the bytes before `at`, and reads until the buffer has `length` bytes from there or
    /// reaches the end of the ring.
    async fn fill(&mut self, at: u64, length: u64) -> Result<(), Error> {
        let ring = self.header.ring;
        // A journal is at most one ring long.
        let limit = self.header.tail.0 / SECTOR * SECTOR + ring;
        let to = (at + length).next_multiple_of(SECTOR).min(limit);
        let consumed = (at / SECTOR * SECTOR).saturating_sub(self.at);
        self.bytes.drain(..(consumed as usize).min(self.bytes.len()));
        self.at += consumed;
        while self.at + (self.bytes.len() as u64) < to {
            let next = self.at + self.bytes.len() as u64;
            let in_ring = next % ring;
            let read_length = MAX_REQUEST_BYTES.min(limit - next).min(ring - in_ring);
            let read = self.disk.read(Offset(self.start.0 + in_ring), read_length).await?;
            self.bytes.extend_from_slice(&read);
        }
        Ok(())
    }
}

/// Whether the changes under a grant of a lock are to be replayed.
pub(crate) type GrantFilter<'a> = &'a (dyn Fn(Name, Grant) -> bool + Sync);

/// Replays `records`. Returns the number of blocks and pages changed.
pub(crate) async fn replay(
    disk: &Arc<dyn VirtualDisk>,
    records: Vec<Record>,
    is_current: GrantFilter<'_>,
) -> Result<usize, Error> {
    let inline = replay_inline(disk, &records, is_current).await?;
    let mut changes_by_block: BTreeMap<Offset, Vec<Change>> = BTreeMap::new();
    for change in records.into_iter().flat_map(|record| record.changes) {
        let block = Block::at(change.address)
            .ok_or(Damaged("journal record: address is not a metadata block"))?;
        if block.lock().is_some_and(|lock| lock != change.lock) {
            return Err(Damaged("journal record: change made under the wrong lock").into());
        }
        if is_current(change.lock, change.grant) {
            changes_by_block.entry(change.address).or_default().push(change);
        }
    }
    let groups = group_nearby(changes_by_block);
    let written: Vec<usize> = stream::iter(groups)
        .map(|group| replay_group(disk, group))
        .buffer_unordered(MAX_CONCURRENT_REQUESTS)
        .try_collect()
        .await?;
    Ok(written.iter().sum::<usize>() + inline)
}

/// Whether the session held this grant when it died. Everything under an earlier grant was
/// checkpointed before its release.
pub(crate) fn is_held(held: &[Held], lock: Name, grant: Grant) -> bool {
    let is_same_grant = |held: &Held| held.grant == grant && held.span.contains(lock);
    exclusive(held).any(is_same_grant) || Bug::ReplayAnyGrant.is_enabled()
}

/// Writes the inline file pages of `records`. The last entry for each page decides. Returns the
/// number of pages written.
async fn replay_inline(
    disk: &Arc<dyn VirtualDisk>,
    records: &[Record],
    is_current: GrantFilter<'_>,
) -> Result<usize, Error> {
    let mut pages: BTreeMap<Offset, Bytes> = BTreeMap::new();
    for inline in records.iter().flat_map(|record| &record.inline) {
        match inline {
            Inline::Bytes { at, lock, grant, bytes } if is_current(*lock, *grant) => {
                pages.insert(*at, bytes.clone());
            }
            Inline::Bytes { at, .. } | Inline::Cancel(at) => {
                pages.remove(at);
            }
        }
    }
    let count = pages.len();
    stream::iter(pages.into_iter().map(Ok))
        .try_for_each_concurrent(MAX_CONCURRENT_REQUESTS, |(at, bytes)| async move {
            let rest = Bytes::from_static(&ZEROS).slice(bytes.len()..);
            disk.write(at, vec![bytes, rest], Durability::Later).await
        })
        .await?;
    Ok(count)
}

type Group = Vec<(Offset, Vec<Change>)>;

/// Divides the changed blocks into groups that are read together.
fn group_nearby(changes_by_block: BTreeMap<Offset, Vec<Change>>) -> Vec<Group> {
    let mut groups: Vec<Group> = Vec::new();
    for (at, changes) in changes_by_block {
        let fits = |group: &&mut Group| {
            let first = group[0].0.0;
            let last = group[group.len() - 1].0.0;
            at.0 - last <= MAX_READ_GAP && at.0 - first < MAX_REQUEST_BYTES - PAGE
        };
        match groups.last_mut().filter(fits) {
            Some(group) => group.push((at, changes)),
            None => groups.push(vec![(at, changes)]),
        }
    }
    groups
}

async fn replay_group(disk: &Arc<dyn VirtualDisk>, group: Group) -> Result<usize, Error> {
    let bytes_at = |at: Offset| Block::at(at).map_or(0, Block::bytes);
    let start = group[0].0;
    let last = group[group.len() - 1].0;
    let length = last.0 - start.0 + bytes_at(last) as u64;
    let mut image = disk.read(start, length).await?.to_vec();
    let mut ranges: Vec<(usize, usize)> = Vec::new();
    let mut changed = 0;
    for (at, changes) in &group {
        let from = (at.0 - start.0) as usize;
        let to = from + bytes_at(*at);
        // Blocks that are already up to date are written too. The dead session, or an earlier
        // recoverer, may have written them without flushing, and a flush covers only this session's
        // writes. Once the journal is cleared, nothing could restore them.
        let newer = apply_newer(&mut image[from..to], changes)?;
        if !newer && Bug::OnlyNewsWritten.is_enabled() {
            continue;
        }
        changed += usize::from(newer);
        match ranges.last_mut() {
            Some(range) if range.1 == from => range.1 = to,
            _ => ranges.push((from, to)),
        }
    }
    let image = Bytes::from(image);
    for (from, to) in ranges {
        let at = Offset(start.0 + from as u64);
        disk.write(at, vec![image.slice(from..to)], Durability::Later).await?;
    }
    Ok(changed)
}

/// Applies the changes that are newer than the block. Returns whether there were any.
fn apply_newer(block: &mut [u8], changes: &[Change]) -> Result<bool, Damaged> {
    let mut version = version_of(block)?;
    let before = version;
    for change in changes {
        if change.version > version || Bug::ReplayAnyVersion.is_enabled() {
            change.apply(block)?;
            version = change.version;
        }
    }
    Ok(version != before)
}
