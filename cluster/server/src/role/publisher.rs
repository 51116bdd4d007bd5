//! Runs the clients inside a coordinator: the publisher for read replicas while it leads the map,
//! and the recoverer of dead sessions and the orphan sweeper while it leads the lock service. Also
//! tells the lock service of outages of the block servers.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use blockstore::map::{MapServer, MapService as _};
use client::{config::Client, coordinators::follower::Follower, remote::Remote};
use futures_util::{FutureExt as _, future::select};
use runtime::session::ClientIdentity;
use tokio::sync::oneshot;
use world::{World, internal::background};

/// The timeout of each step of a snapshot.
const TIMEOUT: Duration = Duration::from_secs(40);
/// How long a shutdown waits for the publisher's sessions to close.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);
/// How often the volume map is checked for an outage of the block servers.
const OUTAGE_POLL_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) struct Publisher {
    stop: oneshot::Sender<()>,
    ended: oneshot::Receiver<()>,
}

impl Publisher {
    pub(crate) fn start(
        world: &World,
        client: &Client,
        members: &Arc<Follower>,
        map: Arc<MapServer>,
        locks: Arc<lockservice::Server>,
    ) -> Self {
        let ((stop, stopped), (end, ended)) = (oneshot::channel(), oneshot::channel());
        let remote = Remote::of_coordinator(world, client, Arc::clone(members));
        let (own_world, connector) = (world.clone(), OnceLock::new());
        let connect = Arc::new(move || {
            let identity = ClientIdentity::tool("publisher");
            let new =
                || identity.main_connector(&own_world, &remote.access(&own_world), false, TIMEOUT);
            connector.get_or_init(new).clone()
        });
        let stopped = stopped.map(drop).shared();
        let connect = move || connect();
        if can_read_volumes(world) {
            client::guard_journals(&map, connect.clone());
        }
        let recover = client::run_recoverer(
            world.clone(),
            Arc::clone(&locks),
            connect.clone(),
            stopped.clone(),
        );
        let report = report_storage_outages(world.clone(), Arc::clone(&map), Arc::clone(&locks));
        let report = select(Box::pin(report), stopped.clone()).map(drop);
        let sweep = {
            let map = Arc::clone(&map);
            let catalog = move || map.local_catalog();
            client::run_orphan_sweeper(
                world.clone(),
                locks,
                catalog,
                connect.clone(),
                stopped.clone(),
            )
        };
        let publish = client::run_publisher(world.clone(), map, connect, stopped);
        let run = futures_util::future::join4(
            publish,
            background::listed(world, "dead sessions", recover.boxed()),
            background::listed(world, "orphan sweeps", sweep.boxed()),
            background::listed(world, "storage outages", report.boxed()),
        );
        world.spawn("publishers", async move {
            run.await;
            drop(end);
        });
        Self { stop, ended }
    }

    pub(crate) async fn stop(self, world: &World) {
        drop(self.stop);
        // A session that is not closed in time expires with its lease.
        let _ = world.until(world.clock.now() + STOP_TIMEOUT, self.ended).await;
    }
}

/// Whether this node's certificate, if any, lets it read the journals of all volumes.
fn can_read_volumes(world: &World) -> bool {
    let credentials = wire::tls::credentials(world);
    let can_read = credentials.is_none_or(|it| it.principal().has(wire::auth::GrantKind::Admin));
    if !can_read {
        tracing::warn!(
            "this coordinator's certificate lacks the role admin; while it leads, it neither \
             recovers dead clients nor keeps the block servers that their journals need"
        );
    }
    can_read
}

async fn report_storage_outages(
    world: World,
    map: Arc<MapServer>,
    locks: Arc<lockservice::Server>,
) {
    loop {
        world.clock.sleep(OUTAGE_POLL_INTERVAL).await;
        if map.has_blocked_chain() {
            locks.report_storage_outage();
        }
    }
}
