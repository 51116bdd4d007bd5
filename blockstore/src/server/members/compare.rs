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
    ids::{ChainVersion, Group},
    protocol::{
        link::Member,
        message::Refusal,
        request::{MAX_CHUNKS, MemberRequest, Reply},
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

    /// Returns `None` if the member has too many digests for one reply.
    async fn digests_of(
        &self,
        member: &Member,
        group: Group,
        chain: ChainVersion,
        search: &DigestSearch,
    ) -> Result<Option<Vec<(u64, u64)>>, Failed> {
        let ranges = search.ranges.clone();
        let request = MemberRequest::Digests { group, chain, level: search.level, ranges };
        match self.call(member, request).await {
            Ok(Reply::Digests(digests)) => Ok(Some(digests)),
            Ok(_) | Err((_, Refusal::Invalid(_))) => Ok(None),
            Err(failed) => Err(failed),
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
            let chunks = chunks.map(<[u64]>::to_vec);
            let request = MemberRequest::List { group: replica.group, chain, chunks, after };
            match self.call(member, request).await? {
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
}

fn unexpected_reply() -> Refusal {
    Refusal::Invalid("unexpected reply to a list request".to_owned())
}
