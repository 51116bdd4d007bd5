//! Moves the leadership of the lock groups away from a coordinator behind a slow link.
//!
//! Such a link can be fast enough for Raft's heartbeats, while the renewals of mounts and the requests
//! of `health` time out. The leader of the volume map notices this, and steps down. The lock groups
//! have no such sign, so they measure the link whenever their coordinator stops leading the map.

use std::time::Duration;

use async_trait::async_trait;
use blockstore::map::Map;
use futures_util::future::join_all;
use lockservice::Table;
use replica::{Host, Role};
use world::{Time, World, background::Owned};

/// A leader is slow if a majority fails to answer within this time, [`PROBES`] times in a row.
const PROBE_TIMEOUT: Duration = Duration::from_millis(100);
const PROBES: u32 = 3;
/// A transfer needs a few round trips over the slow link.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
/// After this many failed transfers, the leader stays until an election replaces it.
const MAX_TRANSFERS: u32 = 3;

/// This coordinator's member of a Raft group.
#[async_trait]
trait Member: Sync {
    /// Returns when a majority has answered, or at once if this member is not the leader.
    async fn reach_majority(&self, deadline: Time);
    /// Returns whether another member has taken over.
    async fn hand_over(&self, deadline: Time) -> bool;
}

#[async_trait]
impl Member for Host<Table> {
    async fn reach_majority(&self, deadline: Time) {
        let _ = self.barrier(deadline).await;
    }

    async fn hand_over(&self, deadline: Time) -> bool {
        self.step_down(deadline).await.is_ok()
    }
}

/// Watches the leadership of `map`, until the result is dropped.
pub(super) fn watch(world: &World, map: &Host<Map>, locks: Vec<Host<Table>>) -> Owned {
    let is_leader = |role: &Role| matches!(role, Role::Leader { .. });
    let (context, mut role) = (world.clone(), map.role());
    Owned::spawn(world, "slow-link", async move {
        while role.wait_for(is_leader).await.is_ok()
            && role.wait_for(|role| !is_leader(role)).await.is_ok()
        {
            join_all(locks.iter().map(|member| hand_over_if_slow(&context, member))).await;
        }
    })
}

async fn hand_over_if_slow(world: &World, member: &impl Member) {
    for _ in 0..MAX_TRANSFERS {
        if !is_slow(world, member).await {
            return;
        }
        if member.hand_over(world.clock.now() + TRANSFER_TIMEOUT).await {
            tracing::warn!("this coordinator's network is slow; another now leads a lock group");
            return;
        }
    }
}

async fn is_slow(world: &World, member: &impl Member) -> bool {
    for _ in 0..PROBES {
        let now = world.clock.now();
        let answer = member.reach_majority(now + 2 * PROBE_TIMEOUT);
        if world.until(now + PROBE_TIMEOUT, answer).await.is_ok() {
            return false;
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

    use world::testing::{test_world, virtual_time};

    use super::*;

    struct Leader {
        world: World,
        /// The milliseconds of each probe. The list repeats.
        round_trips: &'static [u64],
        failed_transfers: usize,
        probes: AtomicUsize,
        transfers: AtomicUsize,
    }

    #[async_trait]
    impl Member for Leader {
        async fn reach_majority(&self, _: Time) {
            let probe = self.probes.fetch_add(1, SeqCst) % self.round_trips.len();
            self.world.clock.sleep(Duration::from_millis(self.round_trips[probe])).await;
        }

        async fn hand_over(&self, _: Time) -> bool {
            self.transfers.fetch_add(1, SeqCst) >= self.failed_transfers
        }
    }

    #[virtual_time]
    #[test]
    async fn only_a_leader_that_stays_slow_hands_over() {
        let cases: [(&[u64], usize, usize); 6] = [
            (&[1], 0, 0),
            (&[400, 400, 1], 0, 0),
            (&[400], 0, 1),
            (&[400], 1, 2),
            (&[400, 400, 400, 1], 1, 1),
            (&[400], usize::MAX, 3),
        ];
        for (round_trips, failed_transfers, expected) in cases {
            let (probes, transfers) = Default::default();
            let leader =
                Leader { world: test_world(), round_trips, failed_transfers, probes, transfers };
            hand_over_if_slow(&leader.world, &leader).await;
            assert_eq!(leader.transfers.into_inner(), expected, "{round_trips:?}");
        }
    }
}
