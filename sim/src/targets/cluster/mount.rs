//! A file-system client as a process: a session, the virtual disk, the file system on both, and what is above it.

use std::{sync::Arc, time::Duration};

use blockstore::{
    Fence, VirtualDisk,
    client::{Client, ClientConfig},
};
use fs::{Config, Fs, Recovery};
use lockservice::{Clerk, Locks, Router, Service, clerk, message::Kind};
use parking_lot::Mutex;
use world::World;

use super::{
    coordinators::Coordinators,
    lock_transport::LockConnection,
    observers::{ObservedDisk, ObservedHolder, ObservedRecoverer, Observers},
    view::View,
};
use crate::{
    runtime::executor::{ClockSkew, MachineId},
    targets::blocks::{
        cluster::Cluster as Servers,
        net::{Dialer, NodeAddr},
    },
};

/// A file system that is mounted.
#[derive(Clone)]
pub(super) struct Running {
    pub(super) view: View,
    pub(super) clerk: Arc<Clerk>,
}

/// A process that mounts, and what came of it.
pub(super) struct Mount {
    pub(super) addr: NodeAddr,
    pub(super) machine: MachineId,
    pub(super) world: World,
    pub(super) running: Arc<Mutex<Option<Running>>>,
}

/// What a mount needs to reach the cluster.
pub(super) struct Ways<'a> {
    pub(super) servers: &'a mut Servers,
    pub(super) coordinators: &'a Coordinators,
    pub(super) config: Config,
    /// Whether a kernel keeps what it was told.
    pub(super) kernel_caches: bool,
    pub(super) observers: Observers,
}

impl Mount {
    /// Begins a process that mounts, and tries again while that fails.
    pub(super) fn begin(addr: NodeAddr, skew: ClockSkew, ways: Ways<'_>) -> Self {
        let Ways { servers, coordinators, config, kernel_caches, observers } = ways;
        let (machine, world) = servers.executor.machine(skew);
        let net = servers.net.clone();
        let members = coordinators.members().iter().map(|(number, remote, service_slot)| {
            let line = LockConnection {
                net: net.clone(),
                local: addr,
                world: world.clone(),
                remote: *remote,
                service_slot: Arc::clone(service_slot),
            };
            (*number, Arc::new(line) as Arc<dyn Service>)
        });
        let locks = Router::new(world.clone(), members.collect());
        let map = servers.map_client(addr, &world);
        let dial = Arc::new(Dialer { net, local: addr, world: world.clone() });
        let own = world.clone();
        let running = Arc::new(Mutex::new(None));
        let slot = Arc::clone(&running);
        world.spawn("mount", async move {
            loop {
                let disk = |fence| {
                    let settings = ClientConfig::new(fence);
                    Client::open(&own, map.clone(), dial.clone(), settings)
                };
                if let Ok(ready) =
                    start(&own, &locks, disk, (config.clone(), kernel_caches, observers.clone()))
                        .await
                {
                    *slot.lock() = Some(ready);
                    return;
                }
                own.clock.sleep(Duration::from_millis(200)).await;
            }
        });
        Self { addr, machine, world, running }
    }
}

/// A clerk and its file system keep each other. Dropped with the tasks of their machine, this parts them, as the end of a real
/// process would.
struct Parting(Arc<Clerk>);

impl Drop for Parting {
    fn drop(&mut self) {
        self.0.attach(Arc::new(clerk::NoopHolder), None);
    }
}

/// One try to mount.
async fn start<F>(
    world: &World,
    locks: &Arc<Router>,
    disk: impl Fn(Fence) -> F + Send,
    (config, kernel_caches, observers): (Config, bool, Observers),
) -> Result<Running, Box<dyn std::error::Error + Send + Sync>>
where
    F: Future<Output = Result<Arc<Client>, blockstore::Error>> + Send,
{
    let settings = clerk::Config {
        owner: "mount".to_owned(),
        host: "simulated".to_owned(),
        kind: Kind::Mount,
        replace: false,
        patience: None,
    };
    let clerk = Clerk::open(world.clone(), Arc::clone(locks) as _, settings).await?;
    let by = clerk.session();
    observers.checker.lock().record_mount(by);
    let disk = ObservedDisk {
        disk: disk(Fence(by.0)).await?,
        session: by.0,
        observers: observers.clone(),
    };
    let disk: Arc<dyn VirtualDisk> = Arc::new(disk);
    let fs = Fs::new(world.clone(), Arc::clone(&disk), Arc::clone(&clerk) as _, config);
    let holder = ObservedHolder { fs: Arc::clone(&fs), observers: observers.clone() };
    let replay = ObservedRecoverer { recovery: Recovery::new(world.clone(), disk), by, observers };
    clerk.attach(Arc::new(holder), Some(Arc::new(replay)));
    let parting = Parting(Arc::clone(&clerk));
    world.spawn("parting", async move {
        let _parting = parting;
        std::future::pending::<()>().await;
    });
    let view = View::new(world, Arc::clone(&fs), kernel_caches);
    fs.start().await?;
    view.walk().await?;
    Ok(Running { view, clerk })
}
