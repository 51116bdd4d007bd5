//! Tells a chain that has stalled from a link that is slow.

use std::time::Duration;

use blockstore::{Direction, VirtualDisk};
use world::{Time, World};

use crate::{bug::Bug, timing::STALL_TIMEOUT};

/// Completes once the disk's large writes have stalled, counted from `since` at the earliest. The
/// caller then sends `bytes` again, so the stall must have lasted as long as that would take. A disk
/// that measures nothing is taken to have stalled.
pub(crate) async fn writes_stall(world: &World, disk: &dyn VirtualDisk, since: Time, bytes: u64) {
    while let Some(flow) = disk.flow(Direction::Write)
        && !Bug::SlowWriteStalls.is_enabled()
    {
        let repetition = Duration::from_secs_f64(bytes as f64 / flow.rate as f64);
        let due = since.max(flow.advanced) + STALL_TIMEOUT + 2 * flow.latency + repetition;
        if world.clock.now() >= due {
            return;
        }
        world.clock.sleep_until(due).await;
    }
}
