//! Compares the blocks of a chain's members. The members compare their trees of digests, and list
//! only the chunks that differ.

use std::sync::Arc;

use futures_util::future::try_join_all;

use super::{ChainReplica, ServerCore, resync::ATTEMPT_TIMEOUT};
use crate::{
    chain::{
        digest_search::{DigestSearch, Step},
        listing::{ListMerger, Page},
        reconcile::Inventory,
    },
    ids::{BlockId, BlockVersion, ChainVersion, Group},
    protocol::{
        extended::{ExtendedReply, ExtendedRequest, MAX_CHUNKS},
        link::Member,
        message::{Refusal, Reply, Request},
    },
    store::{DigestLevel, HashRange, Store, StoreError},
};

type Failed = (Member, Refusal);

impl ServerCore {
    /// Starts a comparison of the chunks that differ. If a member has no digests, the comparison
    /// covers the whole group.
    pub(super) async fn begin_comparison(
        &self,
        (replica, chain): (&ChainReplica, ChainVersion),
        members: &[Member],
    ) -> Result<ListMerger, Failed> {
        let mut search = DigestSearch::new(replica.hashes);
        while search.ranges.len() <= MAX_CHUNKS {
            let requests =
                members.iter().map(|it| self.digests_of(it, (replica.group, chain), &search));
            let digests: Option<Vec<_>> = try_join_all(requests).await?.into_iter().collect();
            match digests.map(|digests| search.compare(&digests)) {
                Some(Step::Descend(next)) => search = next,
                Some(Step::Found(hashes)) if hashes.len() <= MAX_CHUNKS => {
                    return Ok(ListMerger::of_chunks(members.len(), hashes));
                }
                _ => break,
            }
        }
        Ok(ListMerger::new(members.len()))
    }

    /// Returns `None` if the member runs version 4, or has too many digests for one reply.
    async fn digests_of(
        &self,
        member: &Member,
        (group, chain): (Group, ChainVersion),
        search: &DigestSearch,
    ) -> Result<Option<Vec<(u64, u64)>>, Failed> {
        let (level, ranges) = (search.level, search.ranges.clone());
        let reply = if member.server == self.config.server {
            self.digests((group, chain), level, ranges).await.map(ExtendedReply::Digests)
        } else {
            self.call_peer(member, ExtendedRequest::Digests { group, chain, level, ranges }).await
        };
        match reply {
            Ok(ExtendedReply::Digests(digests)) => Ok(Some(digests)),
            Ok(_) | Err(Refusal::Invalid(_)) => Ok(None),
            Err(refusal) => Err((member.clone(), refusal)),
        }
    }

    /// Fetches the next pages of the members' lists, and returns the next batch to compare; `None`
    /// after the last.
    pub(super) async fn compare(
        &self,
        (replica, chain): (&ChainReplica, ChainVersion),
        members: &[Member],
        merger: &mut ListMerger,
    ) -> Result<Option<Vec<Inventory>>, Failed> {
        let chunks = merger.chunks();
        let requests = merger.needed_pages().into_iter().map(|(position, after)| async move {
            let member = &members[position];
            match self.list_of(member, (replica.group, chain), chunks, after).await? {
                Reply::Blocks { blocks, more, seen: dedup, swept, .. } => {
                    Ok((position, Page { blocks, more, dedup, tombstones: swept }))
                }
                _ => Err((member.clone(), unexpected_reply())),
            }
        });
        for (position, page) in try_join_all(requests).await? {
            merger.add_page(position, page);
        }
        Ok(merger.next_batch())
    }

    async fn list_of(
        &self,
        member: &Member,
        (group, chain): (Group, ChainVersion),
        chunks: Option<&[u64]>,
        after: Option<BlockId>,
    ) -> Result<Reply, Failed> {
        let Some(hashes) = chunks.map(<[u64]>::to_vec) else {
            return self.call_member(member, Request::List { group, chain, after }).await;
        };
        let reply = if member.server == self.config.server {
            self.list_chunks((group, chain), Some(hashes), after).await
        } else {
            let request = ExtendedRequest::ListChunks { group, chain, hashes, after };
            self.call_peer(member, request).await.and_then(|reply| match reply {
                ExtendedReply::Basic(reply) => Ok(reply),
                _ => Err(unexpected_reply()),
            })
        };
        reply.map_err(|refusal| (member.clone(), refusal))
    }

    /// Sends an extended request to another server.
    pub(super) async fn call_peer(
        &self,
        peer: &Member,
        request: ExtendedRequest,
    ) -> Result<ExtendedReply, Refusal> {
        let deadline = self.world.clock.now() + ATTEMPT_TIMEOUT;
        let reply = self.peer(peer).call_extended(request, deadline).await;
        reply.map_err(|_| Refusal::Waiting(peer.server))?.into_result()
    }

    /// Handles [`ExtendedRequest::Digests`].
    pub(super) async fn digests(
        &self,
        (group, chain): (Group, ChainVersion),
        level: DigestLevel,
        ranges: Vec<HashRange>,
    ) -> Result<Vec<(u64, u64)>, Refusal> {
        let replica = self.replica(group)?;
        replica.machine.lock().check_version(chain)?;
        let is_own = |hash| replica.hashes.contains(hash);
        if !ranges.iter().all(|range| is_own(range.first) && is_own(range.last)) {
            return Err(Refusal::Invalid("the hashes belong to another group".to_owned()));
        }
        let store = Arc::clone(&self.store);
        let read = move || -> Result<Vec<_>, StoreError> {
            ranges.into_iter().map(|range| store.digests(range, level)).collect()
        };
        let digests =
            self.world.blocking(read).await.map_err(|error| self.refuse(&error))?.concat();
        if digests.len() > MAX_CHUNKS {
            return Err(Refusal::Invalid("the group has too many chunks for one reply".to_owned()));
        }
        Ok(digests)
    }

    /// Handles [`Request::List`].
    pub(super) async fn list(
        &self,
        group: Group,
        chain: ChainVersion,
        after: Option<BlockId>,
    ) -> Result<Reply, Refusal> {
        self.list_chunks((group, chain), None, after).await
    }

    /// Lists one page of the chunks with the hashes in `chunks`, or else of the whole group.
    pub(super) async fn list_chunks(
        &self,
        (group, chain): (Group, ChainVersion),
        chunks: Option<Vec<u64>>,
        after: Option<BlockId>,
    ) -> Result<Reply, Refusal> {
        let replica = self.replica(group)?;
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
        let (store, page) = (Arc::clone(&self.store), self.config.page);
        let listed = self.world.blocking(move || list_ranges(&*store, &ranges, after, page)).await;
        let (blocks, more) = listed.map_err(|error| self.refuse(&error))?;
        self.metrics.listed_blocks.add(blocks.len() as u64);
        let seen = if more { Vec::new() } else { seen };
        // Tombstones are needed from the first page on.
        let swept = if after.is_some() { Vec::new() } else { swept };
        Ok(Reply::Blocks { chain, blocks, more, seen, swept })
    }
}

fn unexpected_reply() -> Refusal {
    Refusal::Invalid("unexpected reply to a list request".to_owned())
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
