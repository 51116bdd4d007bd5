//! Compares the blocks of a chain's members. The members compare their trees of digests, and list
//! only the chunks that differ.

use futures_util::future::try_join_all;

use super::{Failed, Members};
use crate::{
    chain::{
        digest_search::{DigestSearch, Step},
        listing::{ListMerger, Page},
        reconcile::Inventory,
    },
    ids::{BlockId, ChainVersion, Group},
    protocol::{
        extended::{ExtendedReply, ExtendedRequest, MAX_CHUNKS},
        link::Member,
        message::{Refusal, Reply, Request},
    },
    server::replica::ChainReplica,
};

impl Members {
    /// Starts a comparison of the chunks that differ. If a member has no digests, the comparison
    /// covers the whole group.
    pub(in crate::server) async fn begin_comparison(
        &self,
        replica: &ChainReplica,
        chain: ChainVersion,
        members: &[Member],
    ) -> Result<ListMerger, Failed> {
        let mut search = DigestSearch::new(replica.hashes);
        while search.ranges.len() <= MAX_CHUNKS {
            let requests =
                members.iter().map(|it| self.digests_of(it, replica.group, chain, &search));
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
        group: Group,
        chain: ChainVersion,
        search: &DigestSearch,
    ) -> Result<Option<Vec<(u64, u64)>>, Failed> {
        let level = search.level;
        let ranges = search.ranges.clone();
        let reply = if member.server == self.context.server {
            self.local.digests(group, chain, level, ranges).await.map(ExtendedReply::Digests)
        } else {
            self.peers
                .call_extended(member, ExtendedRequest::Digests { group, chain, level, ranges })
                .await
        };
        match reply {
            Ok(ExtendedReply::Digests(digests)) => Ok(Some(digests)),
            Ok(_) | Err(Refusal::Invalid(_)) => Ok(None),
            Err(refusal) => Err((member.clone(), refusal)),
        }
    }

    /// Fetches the next pages of the members' lists, and returns the next batch to compare; `None`
    /// after the last.
    pub(in crate::server) async fn compare(
        &self,
        replica: &ChainReplica,
        chain: ChainVersion,
        members: &[Member],
        merger: &mut ListMerger,
    ) -> Result<Option<Vec<Inventory>>, Failed> {
        let chunks = merger.chunks();
        let requests = merger.needed_pages().into_iter().map(|(position, after)| async move {
            let member = &members[position];
            match self.list_of(member, replica.group, chain, chunks, after).await? {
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
        group: Group,
        chain: ChainVersion,
        chunks: Option<&[u64]>,
        after: Option<BlockId>,
    ) -> Result<Reply, Failed> {
        let Some(hashes) = chunks.map(<[u64]>::to_vec) else {
            return self.call(member, Request::List { group, chain, after }).await;
        };
        let reply = if member.server == self.context.server {
            self.local.list(group, chain, Some(hashes), after).await
        } else {
            let request = ExtendedRequest::ListChunks { group, chain, hashes, after };
            self.peers.call_extended(member, request).await.and_then(|reply| match reply {
                ExtendedReply::Basic(reply) => Ok(reply),
                _ => Err(unexpected_reply()),
            })
        };
        reply.map_err(|refusal| (member.clone(), refusal))
    }
}

fn unexpected_reply() -> Refusal {
    Refusal::Invalid("unexpected reply to a list request".to_owned())
}
