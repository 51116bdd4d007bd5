//! `plumeria watchdog`: a mount's companion process, which aborts the kernel connection when the
//! daemon stops sending heartbeats. Its standard error goes to the daemon's log.

use client::failure::{Kind, OrFail as _, Outcome};
use fuse::watchdog::{WatchOutcome, watch};

use crate::args::Watchdog;

pub(crate) fn run(watchdog: &Watchdog) -> Outcome {
    let connection = watchdog.connection;
    match watch(std::io::stdin(), connection)
        .or_fail(Kind::Failed, || "cannot monitor the mount".into())?
    {
        WatchOutcome::Ended => {}
        WatchOutcome::Aborted => tracing::error!(
            connection,
            "the mount's daemon stopped sending heartbeats, so its kernel connection is \
             aborted; unmount and mount again"
        ),
    }
    Ok(())
}
