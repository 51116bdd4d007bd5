//! A simulated mount process. It connects and reconnects through the production `client` crate.

mod reload;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use async_trait::async_trait;
use client::{Connection, Connector, Frontend, OutagePolicy};
use fs::{Fs, mkfs};
use futures_util::FutureExt as _;
use lockservice::{Clerk, Locks as _, Router, Service, SessionId, clerk, message::Kind};
use parking_lot::Mutex;
use tokio::sync::{RwLock, mpsc};
use world::{Task, World};

use self::reload::Reloader;
use super::{
    coordinators::Coordinators,
    features::Features,
    lock_transport::LockConnection,
    observers::{ObserverHooks, Observers},
    recorder::Recorder,
    snapshots,
    tree::Tree,
    view::View,
};
use crate::{
    runtime::{
        executor::{ClockSkew, MachineId},
        rng::Rng,
    },
    targets::blocks::{
        cluster::Cluster as Servers,
        net::{Dialer, NodeAddr},
    },
};

/// The time limit of one connection attempt.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(60);
/// One client in this many has loans turned off.
const CLIENTS_PER_ONE_WITHOUT_LOANS: u64 = 6;
pub(super) const FIRST_CLIENT_WITHOUT_LOANS: u64 = 3;
/// One client in this many is mounted `soft`.
const CLIENTS_PER_SOFT_ONE: u64 = 4;
/// How long the cluster keeps a silent session. It exceeds a partition of five leases.
const RETENTION: Duration = Duration::from_secs(16);
/// The pause between two attempts to mount.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The current session of a mount.
#[derive(Clone)]
pub(super) struct Running {
    pub(super) view: View,
    pub(super) clerk: Arc<Clerk>,
    /// Whether the mount has failed for good or was closed, so that no other session follows.
    pub(super) is_final: bool,
}

/// Holds a mount's current session; `None` before it is mounted and after it is unmounted.
pub(super) type SessionSlot = Arc<Mutex<Option<Running>>>;

/// Each operation holds this lock in shared mode. A reload takes it to pause the mount.
pub(super) type Calls = Arc<RwLock<()>>;

/// A mount process on its own machine.
pub(super) struct Mount {
    pub(super) addr: NodeAddr,
    pub(super) machine: MachineId,
    pub(super) world: World,
    pub(super) running: SessionSlot,
    pub(super) calls: Calls,
    reloads: mpsc::Sender<Rng>,
    /// Whether the mount waits through outages.
    pub(super) waits: bool,
    /// Mounts the file system, and then reconnects whenever the lease is lost.
    connect_task: Task,
}

/// The cluster that a new mount connects to, and the mount's settings.
pub(super) struct MountParams<'a> {
    pub(super) servers: &'a mut Servers,
    pub(super) coordinators: &'a Coordinators,
    /// The client's number in the history.
    pub(super) client: u64,
    /// The dead client whose session this one replaces without waiting for its lease.
    pub(super) replaces: Option<u64>,
    pub(super) config: fs::Config,
    /// Whether a caching kernel sits above the file system.
    pub(super) kernel_caches: bool,
    pub(super) features: Features,
    pub(super) tree: Tree,
    pub(super) observers: Observers,
    pub(super) recorder: Arc<Mutex<Recorder>>,
}

impl Mount {
    /// Starts a process that mounts the file system, retrying until it succeeds.
    pub(super) fn start(addr: NodeAddr, skew: ClockSkew, params: MountParams<'_>) -> Self {
        let (machine, world) = params.servers.executor.machine(skew);
        let connector = connector(&world, addr, &params);
        let crashed =
            params.reports_crash_of().map(|dead| (dead, lock_service(&world, addr, &params)));
        let successor = connector_with(&world, addr, &params, false);
        let MountParams { client, kernel_caches, features, tree, observers, recorder, .. } = params;
        let waits = features.has_outages && !client.is_multiple_of(CLIENTS_PER_SOFT_ONE);
        let policy = waits.then(|| OutagePolicy::new(CONNECT_TIMEOUT).with_retention(RETENTION));
        let (for_tools, connector) = (connector.clone(), connector.with_outage_policy(policy));
        let running = SessionSlot::default();
        let (calls, (reloads, requests)) = (Calls::default(), mpsc::channel(1));
        let successor = successor.with_outage_policy(policy);
        let reloader =
            Reloader { world: world.clone(), connector: successor, requests, tree: tree.clone() };
        let for_frontend = Arc::clone(&calls);
        let (slot, task_world) = (Arc::clone(&running), world.clone());
        let connect_task = world.spawn("mount", async move {
            if let Some((dead, locks)) = crashed {
                report_crash(&task_world, &locks, dead).await;
            }
            let (connection, view) = mount(&task_world, &connector, kernel_caches, &tree).await;
            if features.takes_snapshots {
                let take = snapshots::take(
                    task_world.clone(),
                    for_tools,
                    recorder.clone(),
                    observers.clone(),
                );
                task_world.spawn("snapshots", take);
            }
            let clerk = Arc::clone(connection.clerk());
            *slot.lock() = Some(Running { view: view.clone(), clerk, is_final: false });
            let (view, connection) = (Mutex::new(view), Mutex::new(connection));
            let frontend = SimFrontend {
                client,
                view,
                connection,
                slot,
                calls: for_frontend,
                observers,
                recorder,
            };
            reloader.run(&connector, &frontend).await;
            frontend.record_loss();
            if let Some(running) = &mut *frontend.slot.lock() {
                running.is_final = true;
            }
        });
        Self { addr, machine, world, running, calls, reloads, waits, connect_task }
    }

    /// Requests the replacement of the daemon, unless a request is waiting.
    pub(super) fn reload(&self, rng: Rng) {
        drop(self.reloads.try_send(rng));
    }

    /// Returns whether the mount is connecting, or is about to reconnect.
    pub(super) fn is_connecting(&self) -> bool {
        self.running.lock().as_ref().is_none_or(|running| {
            !running.is_final && running.view.fs.wait_until_failed().now_or_never().is_some()
        })
    }

    /// The current session, once the file system is mounted.
    pub(super) fn session(&self) -> Option<SessionId> {
        self.running.lock().as_ref().map(|running| running.clerk.session())
    }

    /// Prevents any further reconnection.
    pub(super) fn stop_reconnecting(&self) {
        self.connect_task.abort();
    }
}

impl MountParams<'_> {
    /// The dead client whose crash this one reports, instead of replacing its session.
    fn reports_crash_of(&self) -> Option<u64> {
        self.replaces.filter(|_| self.client.is_multiple_of(2))
    }
}

/// Ends the sessions of the dead client `dead`, as a new mount on its machine does. After an error
/// they end with their leases.
async fn report_crash(world: &World, locks: &Router, dead: u64) {
    let deadline = world.clock.now() + CONNECT_TIMEOUT;
    let sessions =
        locks.list_sessions(lockservice::Reports::Fresh, deadline).await.unwrap_or_default();
    for row in sessions.iter().filter(|row| row.client.owner == format!("mount {dead}")) {
        let _ = locks.report_crash(row.session, row.client.nonce, true, deadline).await;
    }
}

pub(super) fn lock_service(world: &World, addr: NodeAddr, params: &MountParams<'_>) -> Arc<Router> {
    let net = &params.servers.net;
    let members = params.coordinators.members().iter().map(|(number, remote, service_slot)| {
        let connection = LockConnection {
            net: net.clone(),
            local: addr,
            world: world.clone(),
            remote: *remote,
            service_slot: Arc::clone(service_slot),
        };
        (*number, Arc::new(connection) as Arc<dyn Service>)
    });
    Router::new(world.clone(), members.collect())
}

/// Returns a connector that reaches the cluster over the simulated network from `addr`.
pub(super) fn connector(world: &World, addr: NodeAddr, params: &MountParams<'_>) -> Connector {
    let replace = params.replaces.is_some() && params.reports_crash_of().is_none();
    connector_with(world, addr, params, replace)
}

/// As [`connector`]. With `replace`, each new session ends the earlier ones of its owner.
fn connector_with(
    world: &World,
    addr: NodeAddr,
    params: &MountParams<'_>,
    replace: bool,
) -> Connector {
    let net = &params.servers.net;
    let cluster = client::Cluster::new(
        lock_service(world, addr, params),
        params.servers.map_client(addr, world),
        Arc::new(Dialer { net: net.clone(), local: addr, world: world.clone() }),
    );
    let config = client::Config {
        session: clerk::Config {
            owner: format!("mount {}", params.replaces.unwrap_or(params.client)),
            host: "simulated".to_owned(),
            kind: Kind::Mount,
            replace,
            patience: None,
        },
        local_host: None,
        fs: params.config.clone(),
        format_owner: "format".to_owned(),
        root: mkfs::Root { uid: 0, gid: 0, mode: 0o777 },
        timeout: CONNECT_TIMEOUT,
    };
    let hooks = ObserverHooks {
        world: world.clone(),
        observers: params.observers.clone(),
        client: params.client,
    };
    let connector = Connector::new(world.clone(), cluster, config).with_hooks(Arc::new(hooks));
    let connector = connector.with_journal_quorum(Some(params.features.quorum));
    connector
        .with_loans(params.client % CLIENTS_PER_ONE_WITHOUT_LOANS != FIRST_CLIENT_WITHOUT_LOANS)
}

/// Makes the first connection, retrying until it succeeds.
async fn mount(
    world: &World,
    connector: &Connector,
    kernel_caches: bool,
    tree: &Tree,
) -> (Connection, View) {
    loop {
        match connector.connect().await {
            Ok(connection) => {
                let view = View::new(world, Arc::clone(connection.fs()), kernel_caches);
                if view.walk(tree).await.is_ok() {
                    return (connection, view);
                }
                connection.abandon();
            }
            Err(error) => tracing::info!(?error, "cannot mount yet; retrying"),
        }
        world.clock.sleep(RETRY_INTERVAL).await;
    }
}

/// Switches the simulated kernel and the workers to a new session.
struct SimFrontend {
    client: u64,
    view: Mutex<View>,
    connection: Mutex<Connection>,
    /// The workers' copy of the current session.
    slot: SessionSlot,
    calls: Calls,
    observers: Observers,
    recorder: Arc<Mutex<Recorder>>,
}

impl SimFrontend {
    /// Gives the workers the current view and the session of `next`. Returns the previous connection.
    fn install(&self, next: Connection) -> Connection {
        let (view, clerk) = (self.view.lock().clone(), Arc::clone(next.clerk()));
        *self.slot.lock() = Some(Running { view, clerk, is_final: false });
        std::mem::replace(&mut self.connection.lock(), next)
    }

    /// Records the losses of a mount that cannot reconnect. The schedule then replaces the client.
    fn record_loss(&self) {
        let fs = self.fs();
        if fs.failure() == Some(fs::Error::Expired) {
            let now = self.observers.clock.now().0;
            self.recorder.lock().lost_only(self.client, lost_inodes(&fs), now);
        }
    }
}

fn lost_inodes(fs: &Fs) -> BTreeSet<u64> {
    fs.loss().changes.into_keys().map(|ino| ino.0).collect()
}

#[async_trait]
impl Frontend for SimFrontend {
    fn fs(&self) -> Arc<Fs> {
        Arc::clone(&self.view.lock().fs)
    }

    async fn switch_to(&self, next: Arc<Fs>) -> Result<(), fs::Error> {
        let failed = self.view.lock().clone();
        *self.view.lock() = failed.switch_to(next).await?;
        Ok(())
    }

    fn replace_connection(&self, next: Connection) -> Option<Connection> {
        let (previous, now) = (self.install(next), self.observers.clock.now().0);
        match lost_inodes(previous.fs()) {
            lost if lost.is_empty() => self.recorder.lock().reconnected(self.client, now),
            lost => self.recorder.lock().reconnected_after_loss(self.client, lost, now),
        }
        Some(previous)
    }
}
