//! `plumeria watchdog`: a mount's companion process, which aborts the kernel connection when the
//! daemon stops sending heartbeats, and reports the daemon's crash. Its standard error goes to the
//! daemon's log.

use client::failure::{Kind, OrFail as _, Outcome};
use fuse::watchdog::{WatchOutcome, watch};
use mount_service::crash;
use world::World;

use crate::args::Watchdog;

pub(crate) async fn run(world: &World, watchdog: &Watchdog) -> Outcome {
    let connection = watchdog.connection;
    let outcome = watch(std::io::stdin(), connection)
        .or_fail(Kind::Failed, || "cannot monitor the mount".into())?;
    match (outcome, &watchdog.config) {
        (WatchOutcome::Ended, Some(config)) => crash::report_after_exit(world, config).await?,
        (WatchOutcome::Ended, None) => {}
        (WatchOutcome::Aborted, _) => tracing::error!(
            connection,
            "the mount's daemon stopped sending heartbeats, so its kernel connection is \
             aborted; mount again"
        ),
    }
    Ok(())
}
