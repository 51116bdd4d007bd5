//! Replays all journals without a lock table.
//!
//! Ordinary recovery replays the changes under the grants that the dead session still held. Here
//! the grants are inferred. A session checkpoints before it releases a lock, so replaying a released
//! grant is harmless unless a later holder has changed something. Such a holder leaves a trace: a
//! higher grant of the lock in its journal, or, once that journal is trimmed, an inode that is newer
//! than the first session's last change. Bitmaps are never discarded, so their versions suffice.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use blockstore::{Offset, PAGE, SECTOR, VirtualDisk};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use lockservice::{Grant, Name, SessionId};
use world::World;

use crate::{
    bug::Bug,
    disk::{cache_token, slots},
    error::Error,
    features,
    journal::recover::{clear, replay, scan},
    layout::{
        geometry::{INODE_BYTES, InodeNo, SEGMENTS, SegmentNo, journal_start},
        inline::Inline,
        journal_header::JournalHeader,
        record::Record,
        version::{Version, version_of},
    },
    space::dirty_segments,
};

/// The most reads in flight.
const MAX_CONCURRENT_READS: usize = 16;
/// Bytes of extent bitmaps in a space segment.
const SPACE_BITMAP_BYTES: u64 = 64 * PAGE;

/// A journal that had records.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReplayedJournal {
    /// The journal's slot.
    pub slot: u32,
    /// The session that wrote it; zero if the header is unreadable.
    pub session: SessionId,
    /// The number of records.
    pub records: usize,
    /// Why the journal could not be replayed completely, if it could not.
    pub error: Option<String>,
}

/// The result of [`replay_all_journals`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Journals {
    /// The journals that had records.
    pub journals: Vec<ReplayedJournal>,
    /// Inodes that a mount was changing. Changes that it had not committed are lost.
    pub replayed: BTreeSet<InodeNo>,
    /// Inodes with journaled changes that may or may not be current, and were not applied.
    pub undecided: BTreeSet<InodeNo>,
}

/// What the journals hold under the highest grant of one lock.
#[derive(Default)]
struct LastHolder {
    grant: Grant,
    /// The version of the last change; `None` if there are only inline pages.
    version: Option<Version>,
    pages: BTreeMap<Offset, Bytes>,
}

enum Verdict {
    Replay,
    Superseded,
    Undecided,
}

impl Journals {
    /// Marks the journals as unused. Store the result first: a repeated replay no longer finds it.
    ///
    /// # Errors
    /// If the disk fails.
    pub async fn clear(&self, disk: &Arc<dyn VirtualDisk>) -> Result<(), Error> {
        for journal in &self.journals {
            clear(disk, journal.slot).await?;
        }
        Ok(())
    }
}

/// Replays every journal of the volume, and marks all space segments as possibly holding stale
/// data. Call [`Journals::clear`] afterwards. Until then the call can be repeated.
///
/// # Errors
/// If the volume has no file system or an unknown feature, or the disk fails. A damaged journal is
/// not an error.
pub async fn replay_all_journals(
    world: &World,
    disk: &Arc<dyn VirtualDisk>,
) -> Result<Journals, Error> {
    replay_all_journals_without(world, disk, &[]).await
}

/// As [`replay_all_journals`], after the block servers `lost_servers` have lost their data. A journal
/// without a read quorum [waits](blockstore::quorum::JournalStore::seal) for a consent.
///
/// # Errors
/// As for [`replay_all_journals`].
#[world::compile_once]
pub async fn replay_all_journals_without(
    world: &World,
    disk: &Arc<dyn VirtualDisk>,
    lost_servers: &[u64],
) -> Result<Journals, Error> {
    features::check_supported(features::read(disk).await?, true)?;
    // Uncommitted overwrites and lost blocks have changed files without their inodes.
    if !Bug::SalvageKeepsCacheToken.is_enabled() {
        cache_token::renew(world, &**disk).await?;
    }
    let found: Vec<_> = stream::iter(0..slots::count(&**disk).await?)
        .map(|slot| read_journal(disk, slot, lost_servers))
        .buffered(MAX_CONCURRENT_READS)
        .try_collect()
        .await?;
    let found: Vec<(ReplayedJournal, Vec<Record>)> = found.into_iter().flatten().collect();
    let holders = last_holders(found.iter().flat_map(|(_, records)| records));
    let verdicts: Vec<Verdict> = stream::iter(&holders)
        .map(|(lock, holder)| decide(disk, *lock, holder))
        .buffered(MAX_CONCURRENT_READS)
        .try_collect()
        .await?;
    let mut result = Journals::default();
    let mut current = BTreeMap::new();
    for ((lock, holder), verdict) in holders.iter().zip(verdicts) {
        match verdict {
            Verdict::Replay => {
                current.insert(*lock, holder.grant);
                result.replayed.extend(InodeNo::of_lock(*lock));
            }
            Verdict::Undecided => result.undecided.extend(InodeNo::of_lock(*lock)),
            Verdict::Superseded => {}
        }
    }
    for (mut journal, records) in found {
        let locks: BTreeSet<Name> = last_holders(records.iter()).into_keys().collect();
        if let Err(error) =
            replay(disk, records, &|lock, grant| current.get(&lock) == Some(&grant)).await
        {
            journal.error = Some(describe_damage(error)?);
            result.undecided.extend(locks.into_iter().filter_map(InodeNo::of_lock));
        }
        result.journals.push(journal);
    }
    mark_used_segments(disk).await?;
    disk.flush().await?;
    Ok(result)
}

/// The message of an error that a retry would not cure. Other errors are returned.
pub(super) fn describe_damage(error: Error) -> Result<String, Error> {
    match error {
        Error::Damaged(what) => Ok(what),
        Error::Disk(error @ blockstore::Error::Damaged { .. }) => Ok(error.to_string()),
        error => Err(error),
    }
}

/// Reads the journal in `slot`. Returns `None` if it is unused or empty.
async fn read_journal(
    disk: &Arc<dyn VirtualDisk>,
    slot: u32,
    lost_servers: &[u64],
) -> Result<Option<(ReplayedJournal, Vec<Record>)>, Error> {
    let mut session = JournalHeader::UNUSED.session;
    let read = async {
        let header = JournalHeader::decode(&disk.read(journal_start(slot), SECTOR).await?)?;
        let Some(header) = header.filter(JournalHeader::is_used) else { return Ok(None) };
        session = header.session;
        crate::journal::seal::fence_and_seal(&**disk, session, slot, lost_servers).await?;
        scan(disk, session, slot).await
    };
    let (records, error) = match read.await {
        Ok(Some(records)) if !records.is_empty() => (records, None),
        Ok(_) => return Ok(None),
        Err(error) => (Vec::new(), Some(describe_damage(error)?)),
    };
    Ok(Some((ReplayedJournal { slot, session, records: records.len(), error }, records)))
}

fn last_holders<'a>(records: impl Iterator<Item = &'a Record>) -> BTreeMap<Name, LastHolder> {
    /// The entry of `lock`, unless it has a higher grant.
    fn holder(
        all: &mut BTreeMap<Name, LastHolder>,
        lock: Name,
        grant: Grant,
    ) -> Option<&mut LastHolder> {
        let holder = all.entry(lock).or_default();
        if grant > holder.grant {
            *holder = LastHolder { grant, ..LastHolder::default() };
        }
        (grant == holder.grant).then_some(holder)
    }
    let mut all = BTreeMap::new();
    for record in records {
        for change in &record.changes {
            if let Some(holder) = holder(&mut all, change.lock, change.grant) {
                holder.version = holder.version.max(Some(change.version));
            }
        }
        for inline in &record.inline {
            if let Inline::Bytes { at, lock, grant, bytes } = inline
                && let Some(holder) = holder(&mut all, *lock, *grant)
            {
                holder.pages.insert(*at, bytes.clone());
            }
        }
    }
    all
}

/// Decides whether a later holder of `lock` has changed what the lock covers.
async fn decide(
    disk: &Arc<dyn VirtualDisk>,
    lock: Name,
    holder: &LastHolder,
) -> Result<Verdict, Error> {
    let Some(ino) = InodeNo::of_lock(lock) else { return Ok(Verdict::Replay) };
    let compare = async {
        let stored = version_of(&disk.read(ino.address(), INODE_BYTES).await?)?;
        match holder.version {
            Some(version) if stored > version => return Ok(Verdict::Superseded),
            Some(_) => return Ok(Verdict::Replay),
            None if stored.grant <= holder.grant.0 => return Ok(Verdict::Replay),
            None => {}
        }
        // Either session may have written the inode. That matters only if a page differs.
        for (at, bytes) in &holder.pages {
            if !disk.read(*at, PAGE).await?.starts_with(bytes) {
                return Ok(Verdict::Undecided);
            }
        }
        Ok(Verdict::Superseded)
    };
    compare.await.or_else(|error| describe_damage(error).map(|_| Verdict::Undecided))
}

/// Marks every space segment that was ever used, because any of them may have had an owner. A gap
/// of unused ones is no longer than the number of journal slots.
async fn mark_used_segments(disk: &Arc<dyn VirtualDisk>) -> Result<(), Error> {
    let mark = |segment: SegmentNo| async move {
        let mark = async {
            let pages = disk.read(segment.space_head(), SPACE_BITMAP_BYTES).await?;
            let is_used =
                pages.chunks(PAGE as usize).any(|page| version_of(page) != Ok(Version::ZERO));
            if is_used {
                dirty_segments::mark(&**disk, segment).await?;
            }
            Ok(is_used)
        };
        // The check that follows reports a damaged bitmap.
        mark.await.or_else(|error| describe_damage(error).map(|_| true))
    };
    let gap = slots::count(&**disk).await?;
    let mut next = 0;
    let mut end = gap;
    while next < end.min(SEGMENTS) {
        let batch = (next..next + MAX_CONCURRENT_READS as u32).filter_map(SegmentNo::new);
        let used = futures_util::future::try_join_all(batch.map(mark)).await?;
        next += MAX_CONCURRENT_READS as u32;
        if used.contains(&true) {
            end = next + gap;
        }
    }
    Ok(())
}
