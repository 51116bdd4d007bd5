//! Ends the sessions of killed processes, so that no test has to wait for their leases.

use std::path::Path;

use client::{config::Client, remote::Remote};
use lockservice::Error;
use world::World;

use crate::{
    harness::{Cluster, is_running, kill},
    shell::wait_until,
    timers::DEADLINE,
};

/// Kills the process `pid`, and reports the crash of the sessions of the mount on `path`.
/// They are then fenced and recovered as after their leases.
pub(crate) fn crash(cluster: impl AsRef<Path>, pid: u32, path: &str) {
    let client = Client::find(cluster).unwrap();
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let world = wire::tls::deferred(&World::real());
        let remote = Remote::new(&world, &client, wire::Role::Tool, 0).unwrap();
        let (locks, deadline) =
            (remote.access(&world).services.locks, world.clock.now() + DEADLINE);
        // The kill comes first, so that the process gets no time to write back.
        kill(pid);
        wait_until("the killed process to exit", || !is_running(pid));
        let rows = locks.list_sessions(lockservice::Reports::Fresh, deadline).await.unwrap();
        for row in
            rows.iter().filter(|row| row.client.owner.split_whitespace().any(|word| word == path))
        {
            let ended = locks.report_crash(row.session, row.client.nonce, true, deadline).await;
            // A mount's watchdog may have been first.
            assert!(matches!(ended, Ok(()) | Err(Error::Expired)), "{ended:?}");
        }
    });
}

impl Cluster {
    /// As [`crash`], for the daemon `pid` of the mount on `mnt2`.
    pub(crate) fn crash_second(&self, pid: u32) {
        crash(self.path("data"), pid, &self.text("mnt2"));
    }
}
