//! Conditional writes and block version queries, for clients that share a block without locks.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use super::{
    ClientCore, MutationOptions, Outcome, concatenate, detach::DetachOnDrop, group_state::Content,
    group_state::Part,
};
use crate::{
    disk::{BLOCK, Offset, SECTOR, check_range},
    error::Error,
    flow::Direction,
    ids::{BlockVersion, ChainVersion, Order},
};

/// A version that no block ever has.
const IMPOSSIBLE_VERSION: BlockVersion =
    BlockVersion { chain: ChainVersion(u64::MAX), order: Order(u64::MAX) };

impl ClientCore {
    pub(super) async fn write_if(
        self: &Arc<Self>,
        at: Offset,
        data: Vec<Bytes>,
        expected: BlockVersion,
    ) -> Result<(), Error> {
        let length = data.iter().map(|piece| piece.len() as u64).sum();
        check_range(at, length, SECTOR)?;
        if length == 0 || at.0 / BLOCK != (at.0 + (length - 1)) / BLOCK {
            return Err(Error::Invalid("a conditional write must stay within one block"));
        }
        let part = Part { offset: at.0, length, content: Content::Bytes(concatenate(data)) };
        // Always durable, because a replay after a power loss would be unconditional.
        let options = MutationOptions { durable: true, condition: Some(expected) };
        self.mutate(vec![(self.group_at(at.0), part)], options).await
    }

    /// Gets a block's version from the head's rejection of a write with an impossible condition.
    pub(super) async fn version(self: &Arc<Self>, at: u64) -> Result<BlockVersion, Error> {
        let offset = at / BLOCK * BLOCK;
        let zeros = Content::Bytes(BytesMut::zeroed(SECTOR as usize).freeze());
        let part = Part { offset, length: SECTOR, content: zeros };
        let options = MutationOptions { durable: true, condition: Some(IMPOSSIBLE_VERSION) };
        let core = Arc::clone(self);
        let query =
            DetachOnDrop::new(&self.world, async move { core.query_version(&part, options).await });
        self.with_deadline((at, Direction::Write), self.deadline(), query).await
    }

    async fn query_version(
        self: &Arc<Self>,
        part: &Part,
        options: MutationOptions,
    ) -> Result<BlockVersion, Error> {
        let mutation = self.mutation(part, options);
        let mut retries = 0;
        loop {
            let state = self.group_at(part.offset);
            if let Some(chain) = self.ready(&state).await? {
                // Holding the gate keeps the group from being split.
                let _shared = state.gate.read().await;
                let sequence = {
                    let mut tracker = state.tracker.lock();
                    if tracker.retired || tracker.version != chain.version {
                        continue;
                    }
                    tracker.begin_request()
                };
                let outcome = self.attempt(&state, &chain, sequence, mutation.clone()).await;
                let mut tracker = state.tracker.lock();
                tracker.end_request(sequence);
                match outcome {
                    Outcome::Failed(Error::Changed(version)) => return Ok(version),
                    Outcome::Failed(error) => return Err(error),
                    Outcome::Retry(server) => tracker.blocked_by = Some(server),
                    Outcome::Done(_) => {
                        return Err(Error::Invalid(
                            "a write with an impossible condition succeeded",
                        ));
                    }
                }
            }
            self.backoff(retries).await;
            retries += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::send::classify_rejection;

    #[test]
    fn doubtful_only_if_write_may_have_applied() {
        let version = |chain| BlockVersion { chain: ChainVersion(chain), order: Order(1) };
        let classify = |now, first, intact| {
            classify_rejection(version(now), ChainVersion(first), ChainVersion(intact))
        };
        assert_eq!(
            classify(5, 5, 0),
            Error::Changed(version(5)),
            "the chain has its deduplication records"
        );
        assert_eq!(classify(5, 5, 5), Error::Changed(version(5)));
        assert_eq!(classify(4, 5, 6), Error::Changed(version(4)), "the change predates the write");
        assert_eq!(classify(5, 5, 6), Error::Doubtful(version(5)));
        assert_eq!(classify(6, 5, 6), Error::Doubtful(version(6)));
    }
}
