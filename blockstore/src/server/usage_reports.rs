//! Reports the bytes that the server stores to the map, and receives the cluster's scrub rate.

use std::{sync::Arc, time::Duration};

use world::{background, watch};

use super::{context::Context, map_session::MAP_TIMEOUT};
use crate::{disk::BLOCK, protocol::link::MapLink};

/// The limits on the pause between two reports, which is otherwise the rest of the lease.
const MIN_INTERVAL: Duration = Duration::from_millis(250);
const MAX_INTERVAL: Duration = Duration::from_secs(10);

/// Reports until the task is aborted. Stores [`crate::map::Rates::scrub`] in `scrub_rate`.
pub(super) async fn run(
    context: Arc<Context>,
    link: Arc<dyn MapLink>,
    scrub_rate: watch::Sender<Option<u64>>,
) {
    let Context { world, server, store, lease, .. } = &*context;
    while !lease.is_stopped() {
        if lease.check().is_ok() {
            let (sender, stored) = ((*server, lease.incarnation()), store.usage().slots * BLOCK);
            let reply = link.report_usage(sender, stored, world.clock.now() + MAP_TIMEOUT).await;
            background::record(&reply);
            if let Ok(rates) = reply {
                scrub_rate
                    .send_if_modified(|rate| std::mem::replace(rate, rates.scrub) != rates.scrub);
            }
        }
        let lease_left = lease.until().since(world.clock.now());
        world.clock.sleep(lease_left.clamp(MIN_INTERVAL, MAX_INTERVAL)).await;
    }
}
