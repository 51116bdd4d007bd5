//! Conditional writes and block version queries, for clients that share a block without locks.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use super::{
    Inner, Outcome, Terms, detach::Driven, group_state::Content, group_state::Part, whole,
};
use crate::{
    disk::{BLOCK, Offset, SECTOR, check_range},
    error::Error,
    ids::{BlockVersion, ChainVersion, Order},
};

/// A version that no block ever has.
const NEVER: BlockVersion = BlockVersion { chain: ChainVersion(u64::MAX), order: Order(u64::MAX) };

/// Classifies the rejection of a conditional write that was first sent under chain version `first`.
///
/// If the chain is intact only since a later version, all members restarted and lost their
/// deduplication records, but not their disks. The block's version `now` may then come from this
/// very write.
pub(super) fn refused(now: BlockVersion, first: ChainVersion, intact: ChainVersion) -> Error {
    if first < intact && first <= now.chain { Error::Doubtful(now) } else { Error::Changed(now) }
}

impl Inner {
    pub(super) async fn write_if(
        self: &Arc<Self>,
        at: Offset,
        data: Vec<Bytes>,
        seen: BlockVersion,
    ) -> Result<(), Error> {
        let length = data.iter().map(|piece| piece.len() as u64).sum();
        check_range(at, length, SECTOR)?;
        if length == 0 || at.0 / BLOCK != (at.0 + (length - 1)) / BLOCK {
            return Err(Error::Invalid("a conditional write must stay within one block"));
        }
        let part = Part { offset: at.0, length, content: Content::Bytes(whole(data, length)) };
        // Always durable, because a replay after a power loss would be unconditional.
        let terms = Terms { durable: true, seen: Some(seen) };
        self.mutate(vec![(self.lane_at(at.0), part)], terms).await
    }

    /// Gets a block's version from the head's rejection of a write with an impossible condition.
    pub(super) async fn version(self: &Arc<Self>, at: u64) -> Result<BlockVersion, Error> {
        let offset = at / BLOCK * BLOCK;
        let zeros = Content::Bytes(BytesMut::zeroed(SECTOR as usize).freeze());
        let part = Part { offset, length: SECTOR, content: zeros };
        let terms = Terms { durable: true, seen: Some(NEVER) };
        let inner = Arc::clone(self);
        let ask = Driven::new(&self.world, async move { inner.ask_version(&part, terms).await });
        self.patiently(at, self.deadline(), ask).await
    }

    async fn ask_version(
        self: &Arc<Self>,
        part: &Part,
        terms: Terms,
    ) -> Result<BlockVersion, Error> {
        let change = self.change(part, terms);
        let mut tries = 0;
        loop {
            let lane = self.lane_at(part.offset);
            if let Some(chain) = self.ready(&lane).await? {
                // Holding the gate keeps the group from being split.
                let _attempt = lane.gate.read().await;
                let sequence = {
                    let mut memory = lane.memory.lock();
                    if memory.over || memory.version != chain.version {
                        continue;
                    }
                    memory.begin()
                };
                let outcome = self.attempt(&lane, &chain, sequence, change.clone()).await;
                let mut memory = lane.memory.lock();
                memory.end(sequence);
                match outcome {
                    Outcome::Never(Error::Changed(version)) => return Ok(version),
                    Outcome::Never(error) => return Err(error),
                    Outcome::Again(server) => memory.trouble = Some(server),
                    Outcome::Done(_) => {
                        return Err(Error::Invalid(
                            "a write with an impossible condition succeeded",
                        ));
                    }
                }
            }
            self.pause(tries).await;
            tries += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn doubtful_only_if_write_may_have_applied() {
        let version = |chain| BlockVersion { chain: ChainVersion(chain), order: Order(1) };
        let refused =
            |now, first, intact| refused(version(now), ChainVersion(first), ChainVersion(intact));
        assert_eq!(
            refused(5, 5, 0),
            Error::Changed(version(5)),
            "the chain has its deduplication records"
        );
        assert_eq!(refused(5, 5, 5), Error::Changed(version(5)));
        assert_eq!(refused(4, 5, 6), Error::Changed(version(4)), "the change predates the write");
        assert_eq!(refused(5, 5, 6), Error::Doubtful(version(5)));
        assert_eq!(refused(6, 5, 6), Error::Doubtful(version(6)));
    }
}
