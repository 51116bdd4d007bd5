//! Keeps the kernel's dirty pages within what the mount can send, hold, and take away from programs in
//! time (`docs/internals/kernel-caches.md#dirty-pages`).
//!
//! The kernel drops dirty pages one by one, and mappings can read the rest meanwhile. The margin at
//! the end of the lease suffices only for few pages. So a mount that allows more starts to drop them
//! as soon as a renewal of its lease is late.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use fuse::DirtyLimit;
use futures_util::future::join_all;
use tokio::sync::Notify;
use world::{Time, World};

use crate::{
    convert::ino_in, filesystem::MountedFs, kernel_cache::invalidate::Invalidator,
    sessions::KnownFiles as _,
};

/// The time between reviews while programs change mapped pages, and otherwise.
const BUSY_INTERVAL: Duration = Duration::from_millis(100);
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// The limit stays raised for this long after a write of mapped pages. By default the kernel writes
/// each dirty page within 35 s.
const RAISED_TIME: Duration = Duration::from_secs(60);
/// The bytes of dirty pages that the kernel of a busy machine drops in a second.
const DROP_RATE: f64 = (100 << 20) as f64;
/// A lease is renewed when over 60% of its usable time is left, so with this share the renewal is late.
const LATE_SHARE: f64 = 0.5;
/// The margin that follows the usable time, as a share of that time.
const MARGIN_SHARE: f64 = 0.125;

/// What the kernel's limit should be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Level {
    /// The lease's margin suffices to drop the pages.
    Low,
    Raised,
    /// The limit is low again, but the kernel may still have more pages.
    Overdue,
}

/// Follows the lease and the writes of mapped pages. Pure.
#[derive(Default)]
struct Policy {
    /// The usable time of a lease, as far as the reviews have seen it.
    lease: Duration,
    raised_until: Time,
}

impl Policy {
    /// Returns the level, and the most bytes that the lease allows at that level.
    fn review(&mut self, lease_left: Duration, now: Time) -> (Level, u64) {
        self.lease = self.lease.max(lease_left);
        let level = match now < self.raised_until {
            false => Level::Low,
            true if lease_left < self.lease.mul_f64(LATE_SHARE) => Level::Overdue,
            true => Level::Raised,
        };
        // Half of the margin is left for the clean pages.
        let share =
            if level == Level::Raised { LATE_SHARE + MARGIN_SHARE } else { MARGIN_SHARE / 2.0 };
        (level, (self.lease.as_secs_f64() * share * DROP_RATE) as u64)
    }
}

/// Reviews `limit` until the mount is dropped. `mapped_writes` is notified for each write of mapped pages.
pub(crate) async fn supervise(
    world: World,
    mounted: Weak<MountedFs>,
    invalidator: Weak<Invalidator>,
    limit: DirtyLimit,
    mapped_writes: Arc<Notify>,
) {
    // The daemon before a reload may have left many dirty pages.
    let is_reloaded = mounted.upgrade().is_some_and(|it| !it.lookups.open_files().is_empty());
    let raised_until = if is_reloaded { world.clock.now() + RAISED_TIME } else { Time::ZERO };
    let mut policy = Policy { raised_until, ..Policy::default() };
    let mut last_level = Level::Low;
    while let Some((mounted, invalidator)) = mounted.upgrade().zip(invalidator.upgrade()) {
        let fs = mounted.fs();
        let (level, bytes) = policy.review(fs.lease_left(), world.clock.now());
        if limit.is_served() {
            limit.set(bytes.min(fs.kernel_dirty_limit()), level == Level::Raised);
            if last_level == Level::Raised && level == Level::Overdue {
                drop_dirty_pages(&mounted, &invalidator).await;
            }
        }
        last_level = level;
        drop((fs, mounted, invalidator));
        let next =
            world.clock.now() + if level == Level::Low { IDLE_INTERVAL } else { BUSY_INTERVAL };
        if world.until(next, mapped_writes.notified()).await.is_ok() {
            policy.raised_until = world.clock.now() + RAISED_TIME;
            if level != Level::Low {
                world.clock.sleep(next.since(world.clock.now())).await;
            }
        }
    }
}

/// The block servers may be unreachable too, so the mount holds the pages that it cannot write at once.
pub(crate) async fn drop_dirty_pages(mounted: &MountedFs, invalidator: &Invalidator) {
    let fs = mounted.fs();
    let mut files = mounted.lookups.open_files();
    files.retain(|ino| fs.may_have_dirty_mappings(ino_in(*ino)));
    mounted.sessions.holds_mapped_writes.send_replace(true);
    join_all(files.into_iter().map(|ino| invalidator.write_back_around_requests(ino))).await;
    mounted.sessions.holds_mapped_writes.send_replace(false);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_is_raised_only_while_the_lease_leaves_time() {
        let at = |seconds| Time::ZERO + Duration::from_secs(seconds);
        let mut policy = Policy { raised_until: at(60), ..Policy::default() };
        let reviews = [(8000, 0), (5000, 3), (3900, 4), (0, 8), (8000, 9), (8000, 61), (0, 70)];
        let found = reviews.map(|(millis, seconds)| {
            let (level, bytes) = policy.review(Duration::from_millis(millis), at(seconds));
            (level, bytes >> 20)
        });
        let [low, raised, overdue] = [(Level::Low, 50), (Level::Raised, 500), (Level::Overdue, 50)];
        assert_eq!(found, [raised, raised, overdue, overdue, raised, low, low]);
    }
}
