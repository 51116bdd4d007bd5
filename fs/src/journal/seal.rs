//! Completes the ring of a dead session with the records that only a quorum of block servers has.
//!
//! The records are written to the ring, and then the header stops naming the replicas. From then on
//! the journal's end is final: a recoverer that starts over finds the same records, even if it would
//! reach other replicas. Replay must not begin earlier.

use blockstore::{
    Durability, Fence, SECTOR, VirtualDisk,
    quorum::{Batch, ReplicaSet},
};
use bytes::Bytes;
use lockservice::SessionId;

use super::ring::write_to_ring;
use crate::{
    bug::Bug,
    error::{Error, Refusal},
    layout::{geometry::journal_start, journal_header::JournalHeader},
};

/// The header in `slot` and its replica set, if they belong to `session`.
async fn replica_set(
    disk: &dyn VirtualDisk,
    session: SessionId,
    slot: u32,
) -> Result<Option<(JournalHeader, ReplicaSet)>, Error> {
    let sector = disk.read(journal_start(slot), SECTOR).await?;
    let header = JournalHeader::decode(&sector)?.filter(|header| header.session == session);
    let Some(header) = header else { return Ok(None) };
    Ok(header.replica_set(&sector)?.map(|set| (header, set)))
}

/// Completes the journal of the fenced `session` in `slot`, if it has replicas.
pub(crate) async fn seal(
    disk: &dyn VirtualDisk,
    session: SessionId,
    slot: u32,
) -> Result<(), Error> {
    let Some((header, set)) = replica_set(disk, session, slot).await? else { return Ok(()) };
    let store = disk.journal_store().ok_or(Refusal::NoJournalStore)?;
    let batches = store.seal(&set).await?;
    let sector = Bytes::copy_from_slice(&header.encode());
    let unlist = || disk.write(journal_start(slot), vec![sector.clone()], Durability::Now);
    if Bug::UnlistBeforeCopy.is_enabled() {
        unlist().await?;
    }
    if Bug::DeleteBeforeCopy.is_enabled() {
        store.remove(&set);
    }
    for run in contiguous_runs(header, &batches) {
        write_to_ring(disk, slot, header.ring, &run).await?;
    }
    unlist().await?;
    store.remove(&set);
    Ok(())
}

/// As [`seal`], for a session that may not be fenced yet, and may have ended long ago.
///
/// A clone or a reverted volume has the headers of the sessions that wrote its snapshot. Their rings
/// are complete, and their replicas do not exist. The set of an active session has a replica on each
/// of its servers, so only the `lost_servers` can lack one.
pub(crate) async fn fence_and_seal(
    disk: &dyn VirtualDisk,
    session: SessionId,
    slot: u32,
    lost_servers: &[u64],
) -> Result<(), Error> {
    let Some((_, set)) = replica_set(disk, session, slot).await? else { return Ok(()) };
    disk.fence(Fence(session.0)).await?;
    if !set.servers.iter().all(|server| lost_servers.contains(server))
        && let Some(store) = disk.journal_store()
        && !store.has_replica(&set).await?
    {
        return Ok(());
    }
    seal(disk, session, slot).await
}

/// Joins adjacent batches. Drops the bytes before the tail, whose place in the ring may be reused.
fn contiguous_runs(header: JournalHeader, batches: &[Batch]) -> Vec<Batch> {
    let first = header.tail.0 / SECTOR * SECTOR;
    let is_needed = |batch: &&Batch| batch.end() > first && batch.end() - first <= header.ring;
    let needed: Vec<&Batch> = batches.iter().filter(is_needed).collect();
    let join = |run: &[&Batch]| {
        let bytes =
            Bytes::from(run.iter().map(|batch| &batch.bytes[..]).collect::<Vec<_>>().concat());
        let at = run[0].at.max(first);
        Batch { at, bytes: bytes.slice((at - run[0].at) as usize..) }
    };
    needed.chunk_by(|before, after| before.end() == after.at).map(join).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::record::Lsn;

    #[test]
    fn runs_start_at_the_tail_and_end_at_gaps() {
        let batch = |at, length| Batch { at, bytes: vec![7; length].into() };
        let header = JournalHeader { session: SessionId(1), ring: 8192, tail: Lsn(1100) };
        let found = [batch(0, 512), batch(512, 1024), batch(1536, 512), batch(4096, 512)];
        assert_eq!(contiguous_runs(header, &found), [batch(1024, 1024), batch(4096, 512)]);
    }
}
