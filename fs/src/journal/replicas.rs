//! Finds the block servers that hold the newest records of a volume's journals.

use blockstore::{SECTOR, VirtualDisk, quorum::ReplicaSet};
use futures_util::{StreamExt, TryStreamExt, stream};

use crate::{
    disk::slots,
    error::Error,
    layout::{geometry::journal_start, journal_header::JournalHeader},
};

/// The most reads in flight.
const MAX_CONCURRENT_READS: usize = 32;

/// The replica sets that the journal headers on `disk` name. Takes no locks. A clone or a reverted
/// volume also has the headers of the sessions that wrote its snapshot.
///
/// # Errors
/// If the disk fails. A damaged header is skipped, because no recovery can use its set.
pub async fn replica_sets(disk: &dyn VirtualDisk) -> Result<Vec<ReplicaSet>, Error> {
    let sets: Vec<Option<ReplicaSet>> = stream::iter(0..slots::count(disk).await?)
        .map(|slot| read_set(disk, slot))
        .buffered(MAX_CONCURRENT_READS)
        .try_collect()
        .await?;
    Ok(sets.into_iter().flatten().collect())
}

async fn read_set(disk: &dyn VirtualDisk, slot: u32) -> Result<Option<ReplicaSet>, Error> {
    let sector = match disk.read(journal_start(slot), SECTOR).await {
        Err(blockstore::Error::Damaged { .. }) => return Ok(None),
        sector => sector?,
    };
    let header = JournalHeader::decode(&sector).ok().flatten();
    Ok(header.and_then(|header| header.replica_set(&sector).ok().flatten()))
}
