//! Collects the differences between two views from all chains.
//!
//! The position of a listing is the set of chunk hashes that no reply has covered yet. It names no
//! group and no server, so splits and new chains neither repeat nor skip a chunk.

use std::sync::Arc;

use futures_util::future::try_join_all;

use super::{Client, ClientCore, detach::DetachOnDrop, group_state::GroupState};
use crate::{
    bug::Bug,
    changes::{
        ChangePage, ChangedChunk, ChangedRange, Comparison, Granularity, ListChanges, ListError,
    },
    ids::{chunk_hash, hashes::HashRange},
    protocol::{
        link::Chain,
        message::Refusal,
        request::{Reply, Request},
    },
    timing::{BLOCK_LISTING_TIMEOUT, MAX_DOUBLINGS, PAGE_LISTING_TIMEOUT},
};

const MAX_CONCURRENT_REQUESTS: usize = 8;

/// A listing in progress. It holds at most one batch of replies, and has no request in flight
/// between two calls.
pub struct ChangeList {
    client: Arc<Client>,
    comparison: Comparison,
    /// The hashes that are still to be listed. Each range lies within one group.
    remaining: Vec<HashRange>,
    received: Vec<ChangedChunk>,
}

impl Client {
    /// Starts to list the differences between two views of this client's family of volumes.
    #[must_use]
    pub fn list_changes(self: &Arc<Self>, comparison: Comparison) -> ChangeList {
        let table = self.core.table();
        let hashes = table.all.iter().rev().map(|state| table.bits.hashes(state.group));
        let remaining = hashes.map(|(first, last)| HashRange { first, last }).collect();
        ChangeList { client: Arc::clone(self), comparison, remaining, received: Vec::new() }
    }

    /// The ascending ranges of blocks that this client's view stores in the chunk with this number. They
    /// include every write that was acknowledged before the call. The view may be written meanwhile.
    /// With `only_own`, they omit the blocks that a snapshot or a clone keeps.
    ///
    /// # Errors
    /// As for [`ChangeList::next`].
    pub async fn stored_blocks(
        &self,
        chunk: u64,
        only_own: bool,
    ) -> Result<Vec<ChangedRange>, ListError> {
        let view = self.core.config.volume;
        let hashes = HashRange { first: chunk_hash(view, chunk), last: u64::MAX };
        let all = Comparison::new(None, view, Granularity::Block);
        let comparison = Comparison { omits_shared: only_own, ..all };
        let page = self.core.list_page(comparison, hashes).await?;
        let found = page.chunks.into_iter().find(|it| it.number == chunk);
        Ok(found.into_iter().flat_map(|it| it.ranges).filter(|it| it.is_stored).collect())
    }
}

impl ChangeList {
    /// The next chunk that differs, in no particular order. Each is returned once. A call that has
    /// failed or was cancelled can be repeated.
    ///
    /// # Errors
    /// [`ListError::Refused`] once a view is deleted; otherwise as for a read.
    pub async fn next(&mut self) -> Result<Option<ChangedChunk>, ListError> {
        while self.received.is_empty() && !self.remaining.is_empty() {
            let (core, comparison) = (&self.client.core, self.comparison);
            let start = self.remaining.len().saturating_sub(MAX_CONCURRENT_REQUESTS);
            let batch = self.remaining[start..].to_vec();
            let pages =
                try_join_all(batch.iter().map(|it| core.list_page(comparison, *it))).await?;
            self.remaining.truncate(start);
            for (hashes, page) in batch.into_iter().zip(pages) {
                if page.last_hash < hashes.last && !Bug::ListOnePage.is_enabled() {
                    self.remaining.push(HashRange { first: page.last_hash + 1, ..hashes });
                }
                self.received.extend(page.chunks);
            }
        }
        Ok(self.received.pop())
    }
}

impl ClientCore {
    /// Lists the start of `hashes`.
    async fn list_page(
        &self,
        comparison: Comparison,
        hashes: HashRange,
    ) -> Result<ChangePage, ListError> {
        let attempts = async {
            let mut round = 0;
            loop {
                let state = self.group_of_hash(hashes.first);
                if let Some(chain) = self.chain(&state)
                    && let Some(page) =
                        self.ask_members(&state, &chain, comparison, hashes, round).await?
                {
                    return Ok::<_, ListError>(page);
                }
                self.backoff(round).await;
                round += 1;
            }
        };
        match self.world.until(self.deadline(), attempts).await {
            Ok(listed) => listed,
            Err(_) => Err(self.stalled(&self.group_of_hash(hashes.first)).await.into()),
        }
    }

    fn group_of_hash(&self, hash: u64) -> Arc<GroupState> {
        let table = self.table();
        Arc::clone(table.of(table.bits.of_hash(hash)))
    }

    /// Asks the members in turn, the head first. Returns `None` if another round may succeed.
    async fn ask_members(
        &self,
        state: &GroupState,
        chain: &Chain,
        comparison: Comparison,
        hashes: HashRange,
        round: u32,
    ) -> Result<Option<ChangePage>, ListError> {
        let first_hash = hashes.first;
        let request =
            ListChanges { group: state.group, chain: chain.version, comparison, first_hash };
        let timeout = match comparison.granularity {
            Granularity::Block => BLOCK_LISTING_TIMEOUT,
            Granularity::Page => PAGE_LISTING_TIMEOUT,
        };
        let members: Vec<_> = chain.serving().cloned().collect();
        let mut refusals = Vec::new();
        for member in &members {
            let service = self.service(member.server, &member.address);
            let deadline = self.world.clock.now() + timeout * (1 << round.min(MAX_DOUBLINGS));
            let call = DetachOnDrop::new(&self.world, async move {
                service.call(Request::ListChanges(request), deadline).await
            });
            match self.unless_outdated(state, chain.version, call).await {
                None => return Ok(None),
                Some(Ok(Reply::Changes(page))) if hashes.contains(page.last_hash) => {
                    return Ok(Some(page));
                }
                Some(Ok(Reply::Refused(Refusal::Invalid(reason)))) => refusals.push(reason),
                Some(_) => state.tracker.lock().blocked_by = Some(member.server),
            }
        }
        let is_unanimous = refusals.len() == members.len();
        match refusals.pop().filter(|_| is_unanimous) {
            Some(reason) => Err(ListError::Refused(reason)),
            None => Ok(None),
        }
    }
}
