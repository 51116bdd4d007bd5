//! Tells the parent process why a block server on an old image of its disk does not start.

use std::time::Duration;

use blockstore::map::MapClient;
use world::World;

/// How often a server that has not started asks the map for the reason.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Runs `start`, which starts block server `node`. Calls `report` if the map holds the server back.
pub(crate) async fn report_wait<T>(
    world: &World,
    map: &MapClient,
    node: u64,
    report: fn(&str),
    start: impl Future<Output = T>,
) -> T {
    let watch = async {
        loop {
            world.clock.sleep(POLL_INTERVAL).await;
            let status = map.status(world.clock.now() + POLL_INTERVAL).await;
            if status.is_ok_and(|it| it.rolled_back.iter().any(|it| it.server.0 == node)) {
                break;
            }
        }
        report(&format!(
            "block server {node} runs on an old image of its disk, and waits until other servers \
             have its data; see `plumeria health`"
        ));
        std::future::pending::<!>().await
    };
    tokio::select! {
        biased;
        started = start => started,
        never = watch => match never {},
    }
}
