//! Writes that are done only if a block is still as the caller saw it, for who shares blocks without locks: which version a
//! block has, and the write on that condition. What the bytes mean is not known here.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use super::{
    Inner, Outcome, Terms, check, detach::Driven, group_state::Content, group_state::Part, whole,
};
use crate::{
    disk::{BLOCK, Offset, SECTOR},
    error::Error,
    ids::{BlockVersion, ChainVersion, Order},
};

/// The version that no block ever has.
const NEVER: BlockVersion = BlockVersion { chain: ChainVersion(u64::MAX), order: Order(u64::MAX) };

/// What a refusal means, if the write was first sent under the chain version `first` and now under one since whose
/// `intact` nothing was lost. Members that started anew know no sequences, but what was on their disks they have: the block may
/// have the version that this very write gave it.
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
        check(at, length, SECTOR)?;
        if length == 0 || at.0 / BLOCK != (at.0 + (length - 1)) / BLOCK {
            return Err(Error::Invalid("a conditional write lies within one block"));
        }
        let part = Part { offset: at.0, length, content: Content::Bytes(whole(data, length)) };
        // What were lost later would be written again on no condition: it is durable at once.
        let terms = Terms { durable: true, seen: Some(seen) };
        self.mutate(vec![(self.lane_at(at.0), part)], terms).await
    }

    /// The version of the block that holds a byte: what the head says of it when it refuses a write on a condition that
    /// is never met.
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
                // No lane is divided while one has this.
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
                    Outcome::Done(_) => return Err(Error::Invalid("no block has that version")),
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
    fn a_refusal_is_doubtful_only_if_the_version_may_be_that_of_the_write_itself() {
        let version = |chain| BlockVersion { chain: ChainVersion(chain), order: Order(1) };
        let refused =
            |now, first, intact| refused(version(now), ChainVersion(first), ChainVersion(intact));
        assert_eq!(refused(5, 5, 0), Error::Changed(version(5)), "the chain knows its sequences");
        assert_eq!(refused(5, 5, 5), Error::Changed(version(5)));
        assert_eq!(refused(4, 5, 6), Error::Changed(version(4)), "it was changed before");
        assert_eq!(refused(5, 5, 6), Error::Doubtful(version(5)));
        assert_eq!(refused(6, 5, 6), Error::Doubtful(version(6)));
    }
}
