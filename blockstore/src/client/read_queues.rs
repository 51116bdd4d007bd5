//! Spreads large reads over the members of their chains, and keeps a long read-ahead in the client.
//!
//! Each stripe is read from one member, so that its disk reads in order: the one with the fewest reads
//! waiting. Beyond the first few reads of a chunk, a server gets only as many as keep it busy. More
//! would delay every other read on its connection.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::{disk::CHUNK, ids::ServerId};

/// The bytes that are read from one member.
pub(super) const STRIPE: u64 = 8 << 20;
/// A chunk's reads beyond this number wait for their servers.
const UNQUEUED_READS: usize = 8;
/// The most such reads in flight to one server.
const READS_PER_SERVER: usize = 6;
/// A member on another host counts as having this many further reads.
const REMOTE_PENALTY: usize = 32;

/// The unfinished large reads of a client.
#[derive(Default)]
pub(super) struct ReadQueues(Mutex<Queues>);

#[derive(Default)]
struct Queues {
    /// The number of reads of each stripe, by the server that they were assigned to.
    stripes: BTreeMap<(u64, ServerId), usize>,
    servers: BTreeMap<ServerId, (usize, Arc<Semaphore>)>,
}

/// One read, which counts until this is dropped.
pub(super) struct Place<'a> {
    queues: &'a ReadQueues,
    stripe: u64,
    pub(super) server: ServerId,
    permit: Option<OwnedSemaphorePermit>,
}

impl ReadQueues {
    /// Assigns the read at `offset` to one of `members`, and waits for its turn. Each member comes with
    /// whether it is on another host than the preferred one. Earlier ones win a tie.
    pub(super) async fn enter(
        &self,
        offset: u64,
        members: &[(ServerId, bool)],
    ) -> Option<Place<'_>> {
        let stripe = offset / STRIPE;
        let (server, semaphore) = {
            let Queues { stripes, servers } = &mut *self.0.lock();
            let cost = |&&(server, is_remote): &&(ServerId, bool)| {
                let reads = servers.get(&server).map_or(0, |(reads, _)| *reads);
                let penalty = if is_remote { REMOTE_PENALTY } else { 0 };
                (!stripes.contains_key(&(stripe, server)), reads + penalty)
            };
            let &(server, _) = members.iter().min_by_key(cost)?;
            let first = offset / CHUNK * (CHUNK / STRIPE);
            let of_chunk =
                stripes.range((first, ServerId(0))..(first + CHUNK / STRIPE, ServerId(0)));
            let must_wait = of_chunk.map(|(_, reads)| reads).sum::<usize>() >= UNQUEUED_READS;
            *stripes.entry((stripe, server)).or_default() += 1;
            let new = || (0, Arc::new(Semaphore::new(READS_PER_SERVER)));
            let (reads, semaphore) = servers.entry(server).or_insert_with(new);
            *reads += 1;
            (server, must_wait.then(|| Arc::clone(semaphore)))
        };
        let mut place = Place { queues: self, stripe, server, permit: None };
        if let Some(semaphore) = semaphore {
            place.permit = semaphore.acquire_owned().await.ok();
        }
        Some(place)
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let Queues { stripes, servers } = &mut *self.queues.0.lock();
        let key = (self.stripe, self.server);
        if let Some(reads) = stripes.remove(&key).filter(|reads| *reads > 1) {
            stripes.insert(key, reads - 1);
        }
        if let Some((reads, semaphore)) = servers.remove(&self.server).filter(|it| it.0 > 1) {
            servers.insert(self.server, (reads - 1, semaphore));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Poll, Waker};

    use super::*;

    const MIB: u64 = 1 << 20;

    fn members(remote: [bool; 3]) -> Vec<(ServerId, bool)> {
        (1..).map(ServerId).zip(remote).collect()
    }

    /// Starts reads at these MiB, and returns the servers of those that may be sent.
    fn started(mibs: impl Iterator<Item = u64>, members: &[(ServerId, bool)]) -> Vec<u64> {
        let queues = ReadQueues::default();
        let mut reads: Vec<_> =
            mibs.map(|mib| Box::pin(queues.enter(mib * MIB, members))).collect();
        let context = &mut Context::from_waker(Waker::noop());
        let polled: Vec<_> = reads.iter_mut().map(|read| read.as_mut().poll(context)).collect();
        let server = |polled: &Poll<Option<Place<'_>>>| match polled {
            Poll::Ready(place) => place.as_ref().map(|place| place.server.0),
            Poll::Pending => None,
        };
        let servers = polled.iter().filter_map(server).collect();
        drop((polled, reads));
        assert!(queues.0.lock().stripes.is_empty() && queues.0.lock().servers.is_empty());
        servers
    }

    #[test]
    fn long_read_ahead_keeps_all_members_busy_and_delays_no_other_chunk() {
        let expected = [vec![1; 8], vec![2; 6], vec![3; 6], vec![1; 6], vec![3]].concat();
        assert_eq!(started((0..64).chain([1000]), &members([false; 3])), expected);
    }

    #[test]
    fn short_read_ahead_stays_on_the_own_host() {
        assert_eq!(started(4..12, &members([true, false, true])), [2; 8]);
    }
}
