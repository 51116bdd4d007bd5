//! Runs the clients inside a coordinator: the publisher for read replicas while it leads the map,
//! and the recoverer of dead sessions and the orphan sweeper while it leads the lock service. Also
//! reports outages of the block servers to the lock service, watches the quotas, and records the
//! cluster's history.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use blockstore::map::{MapServer, MapService as _};
use client::{config::Client, coordinators::follower::Follower, remote::Remote};
use futures_util::{
    FutureExt as _,
    future::{BoxFuture, select},
};
use monitor::Look;
use runtime::session::ClientIdentity;
use tokio::sync::oneshot;
use world::{World, background, notes::Inbox};

use super::{quota_reader::Reader, quota_watch::QuotaWatch};
use crate::{
    admin::observer::{LEADER_TIMEOUT, Observer},
    events::recorder::{LOOK_INTERVAL, REGISTRY_TIMEOUT, Recorder},
};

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
    pub(super) fn start(
        world: &World,
        client: &Client,
        members: &Arc<Follower>,
        map: Arc<MapServer>,
        locks: Arc<lockservice::Server>,
        quotas: Arc<Reader>,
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
        let can_read = can_read_volumes(world);
        if can_read {
            client::guard_journals(&map, connect.clone());
        }
        let remote = Remote::of_coordinator(world, client, Arc::clone(members));
        let observer = Arc::new(Observer::of_coordinator(world, client, remote));
        if can_read {
            let ring = observer.event_ring(REGISTRY_TIMEOUT);
            let watch =
                QuotaWatch { world: world.clone(), reader: quotas, ring, locks: locks.clone() };
            background::spawn(
                world,
                "quotas",
                select(watch.run().boxed(), stopped.clone()).map(drop),
            );
        }
        let record = record_events(world, observer, Arc::clone(&locks), stopped.clone().boxed());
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
        let run = futures_util::future::join5(
            publish,
            background::listed(world, "events", record),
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

/// The coordinator that leads the home shard of the locks also observes the cluster.
fn record_events(
    world: &World,
    observer: Arc<Observer>,
    locks: Arc<lockservice::Server>,
    stop: BoxFuture<'static, ()>,
) -> BoxFuture<'static, ()> {
    let ring = observer.event_ring(REGISTRY_TIMEOUT);
    let clock = Arc::clone(&world.clock);
    let observe = move || {
        let (observer, locks, clock) =
            (Arc::clone(&observer), Arc::clone(&locks), Arc::clone(&clock));
        let look = async move {
            let term = locks.leading_term()?;
            let seen = observer.observe(LEADER_TIMEOUT).await;
            let look = Look::of(&seen.state, &seen.conditions, clock.wall().seconds);
            (locks.leading_term() == Some(term)).then(|| (look, LOOK_INTERVAL + seen.extra_pause()))
        };
        look.boxed()
    };
    Recorder::new(world, ring, Inbox::of_process(world)).run(Box::new(observe), stop).boxed()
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
