//! The work that coordinators do as clients of their own cluster: recovering dead sessions, freeing
//! orphans, finding the servers that journals need, and recording the history.

use std::sync::Arc;

use blockstore::map::MapService as _;
use futures_util::{FutureExt as _, future::OptionFuture};
use world::watch;

use super::Schedule;
use crate::{
    Error,
    targets::{blocks::net::COORDINATORS, cluster::coordinators::Process},
};

/// Tells the services to stop. Each holds a receiver until it has.
pub(super) type StopSignal = watch::Sender<bool>;

impl Schedule {
    /// Starts the services of the coordinators that have just started.
    pub(super) fn start_services(&mut self) {
        for process in self.coordinators.take_started() {
            let Some(stop) = self.services.as_ref().map(StopSignal::subscribe) else { continue };
            let stopped = || {
                let mut stop = stop.clone();
                async move { drop(stop.wait_for(|stop| *stop).await) }
            };
            let record = OptionFuture::from(self.record_history(&process, stopped().boxed()));
            let Process { index, world, locks, map } = process;
            let connector = self.connector(&world, COORDINATORS[index]);
            let connect = move || connector.clone();
            client::guard_journals(&map, connect.clone());
            let recover = client::run_recoverer(
                world.clone(),
                Arc::clone(&locks),
                connect.clone(),
                stopped(),
            );
            let catalog = move || map.local_catalog();
            let sweep =
                client::run_orphan_sweeper(world.clone(), locks, catalog, connect, stopped());
            world.spawn("services", async move {
                tokio::join!(biased; recover, sweep, record);
                drop(stop);
            });
        }
    }

    /// Stops the services, which would otherwise write during the final fsck.
    pub(super) fn stop_services(&mut self) -> Result<(), Error> {
        let Some(stop) = self.services.take() else { return Ok(()) };
        stop.send_replace(true);
        self.until("the coordinators' services have stopped", |_| stop.is_closed())
    }
}
