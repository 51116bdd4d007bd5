//! Runs the publisher for read replicas in a coordinator. It works only while that one leads the map.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use blockstore::map::MapServer;
use futures_util::FutureExt as _;
use tokio::sync::oneshot;
use world::World;

use super::{access::Remote, connection::ClientIdentity, follower::Follower};
use crate::config::Client;

/// The timeout of each step of a snapshot.
const TIMEOUT: Duration = Duration::from_secs(40);
/// How long a shutdown waits for the publisher's sessions to close.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) struct Publisher {
    stop: oneshot::Sender<()>,
    ended: oneshot::Receiver<()>,
}

impl Publisher {
    pub(super) fn start(
        world: &World,
        (client, members): (&Client, &Arc<Follower>),
        map: Arc<MapServer>,
    ) -> Self {
        let ((stop, stopped), (end, ended)) = (oneshot::channel(), oneshot::channel());
        let remote = Remote::of_coordinator(world, client, Arc::clone(members));
        let (own_world, connector) = (world.clone(), OnceLock::new());
        let connect = move || {
            let identity = ClientIdentity::tool("publisher");
            let new =
                || identity.main_connector(&own_world, &remote.access(&own_world), false, TIMEOUT);
            connector.get_or_init(new).clone()
        };
        let run = client::run_publisher(world.clone(), map, connect, stopped.map(drop));
        world.spawn("publishers", async move {
            run.await;
            drop(end);
        });
        Self { stop, ended }
    }

    pub(super) async fn stop(self, world: &World) {
        drop(self.stop);
        // A session that is not closed in time expires with its lease.
        let _ = world.until(world.clock.now() + STOP_TIMEOUT, self.ended).await;
    }
}
