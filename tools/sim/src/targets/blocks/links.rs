//! The links of machines with a limited rate. Each direction has one queue, in which the machine's
//! connections take turns. Other machines have no limit.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use world::{Clock, Time, World};

/// A connection sends this much in one turn.
const SEGMENT_BYTES: u64 = 16 << 10;
pub(crate) const UP: usize = 0;
pub(crate) const DOWN: usize = 1;

/// What has crossed one direction of a link.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Traffic {
    pub(crate) bytes: u64,
    /// The bytes that wait for the link, now and at most.
    queued: u64,
    pub(crate) most_queued: u64,
}

struct Link {
    /// The true time, because the machines' clocks differ.
    clock: Arc<dyn Clock>,
    bytes_per_second: u32,
    free_at: [Time; 2],
    traffic: [Traffic; 2],
}

/// The sender's and the receiver's address.
type Ends = (u64, u64);

/// The limited links, by machine. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Links(Arc<Mutex<BTreeMap<u64, Link>>>);

impl Links {
    pub(crate) fn limit(&self, machine: u64, bytes_per_second: u32, clock: &Arc<dyn Clock>) {
        let (clock, (free_at, traffic)) = (Arc::clone(clock), Default::default());
        self.0.lock().insert(machine, Link { clock, bytes_per_second, free_at, traffic });
    }

    pub(crate) fn remove_limits(&self) {
        self.0.lock().clear();
    }

    pub(crate) fn traffic(&self, machine: u64, direction: usize) -> Traffic {
        self.0.lock().get(&machine).map(|link| link.traffic[direction]).unwrap_or_default()
    }

    /// Calls `visit` for the limited links between the ends, each with its direction.
    fn each(&self, (from, to): Ends, mut visit: impl FnMut(&mut Link, usize)) {
        let mut links = self.0.lock();
        for (machine, direction) in [(from, UP), (to, DOWN)] {
            links.get_mut(&machine).into_iter().for_each(|link| visit(link, direction));
        }
    }

    /// Adds a segment to the queues, and returns when it will have crossed. Without bytes, that is the
    /// wait of a small message on a connection of its own.
    pub(crate) fn enqueue(&self, ends: Ends, bytes: u64) -> Duration {
        let mut wait = Duration::ZERO;
        self.each(ends, |link, direction| {
            let now = link.clock.now();
            let free_at = &mut link.free_at[direction];
            *free_at = now.max(*free_at) + Duration::from_secs(bytes) / link.bytes_per_second;
            wait = wait.max(free_at.since(now));
            let traffic = &mut link.traffic[direction];
            traffic.bytes += bytes;
            traffic.queued = traffic.queued.saturating_sub(bytes);
        });
        wait
    }

    /// Sends a message after the earlier ones of its `connection`. Returns how long that took.
    pub(crate) async fn carry(
        &self,
        world: &World,
        (ends, connection): (Ends, &tokio::sync::Mutex<()>),
        bytes: usize,
    ) -> Duration {
        let (mut left, mut is_limited) = (bytes as u64, false);
        self.each(ends, |link, direction| {
            let traffic = &mut link.traffic[direction];
            traffic.queued += left;
            traffic.most_queued = traffic.most_queued.max(traffic.queued);
            is_limited = true;
        });
        if !is_limited {
            return Duration::ZERO;
        }
        let began = world.clock.now();
        let _turn = connection.lock().await;
        while left > 0 {
            let segment = left.min(SEGMENT_BYTES);
            world.clock.sleep(self.enqueue(ends, segment)).await;
            left -= segment;
        }
        world.clock.now().since(began)
    }
}
