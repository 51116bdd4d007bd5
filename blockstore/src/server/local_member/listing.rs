//! The digests and block lists that a head compares.

use std::sync::Arc;

use super::LocalMember;
use crate::{
    ids::{BlockId, BlockVersion, ChainVersion, Group},
    protocol::{message::Refusal, request::MAX_CHUNKS, request::Reply},
    store::{DigestLevel, HashRange, Store, StoreError},
};

impl LocalMember {
    /// The digests of the nodes of `level` in `ranges`; see [`Store::digests`].
    pub(super) async fn digests(
        &self,
        group: Group,
        chain: ChainVersion,
        level: DigestLevel,
        ranges: Vec<HashRange>,
    ) -> Result<Vec<(u64, u64)>, Refusal> {
        let replica = self.context.replicas.get(group)?;
        replica.machine.lock().check_version(chain)?;
        let is_own = |hash| replica.hashes.contains(hash);
        if !ranges.iter().all(|range| is_own(range.first) && is_own(range.last)) {
            return Err(Refusal::Invalid("the hashes belong to another group".to_owned()));
        }
        let store = Arc::clone(&self.context.store);
        let read = move || -> Result<Vec<_>, StoreError> {
            ranges.into_iter().map(|range| store.digests(range, level)).collect()
        };
        let digests = self
            .context
            .world
            .blocking(read)
            .await
            .map_err(|error| self.context.refuse(&error))?
            .concat();
        if digests.len() > MAX_CHUNKS {
            return Err(Refusal::Invalid("the group has too many chunks for one reply".to_owned()));
        }
        Ok(digests)
    }

    /// Lists one page of the chunks with the hashes in `chunks`, or else of the whole group.
    pub(super) async fn list(
        &self,
        group: Group,
        chain: ChainVersion,
        chunks: Option<Vec<u64>>,
        after: Option<BlockId>,
    ) -> Result<Reply, Refusal> {
        let replica = self.context.replicas.get(group)?;
        let (seen, swept) = {
            let machine = replica.machine.lock();
            machine.check_version(chain)?;
            (machine.dedup_records(), machine.tombstones())
        };
        let ranges: Vec<HashRange> = match chunks {
            None => vec![replica.hashes],
            Some(hashes) => {
                let own = hashes.into_iter().filter(|hash| replica.hashes.contains(*hash));
                let rest = own.filter(|hash| after.is_none_or(|after| *hash >= after.hash()));
                rest.map(|hash| HashRange { first: hash, last: hash }).collect()
            }
        };
        let store = Arc::clone(&self.context.store);
        let page = self.page;
        let listed =
            self.context.world.blocking(move || list_ranges(&*store, &ranges, after, page)).await;
        let (blocks, more) = listed.map_err(|error| self.context.refuse(&error))?;
        self.context.metrics.listed_blocks.add(blocks.len() as u64);
        let seen = if more { Vec::new() } else { seen };
        // Tombstones are needed from the first page on.
        let swept = if after.is_some() { Vec::new() } else { swept };
        Ok(Reply::Blocks { chain, blocks, more, seen, swept })
    }
}

/// As [`Store::list`], for several sorted ranges. Blocks.
fn list_ranges(
    store: &dyn Store,
    ranges: &[HashRange],
    after: Option<BlockId>,
    limit: usize,
) -> Result<(Vec<(BlockId, BlockVersion)>, bool), StoreError> {
    let mut blocks = Vec::new();
    for range in ranges {
        if blocks.len() >= limit {
            return Ok((blocks, true));
        }
        let (page, more) = store.list(*range, after, limit - blocks.len())?;
        blocks.extend(page);
        if more {
            return Ok((blocks, true));
        }
    }
    Ok((blocks, false))
}
