//! The start of a schedule: start the servers, format the volume and create the directories.

use std::{sync::Arc, time::Duration};

use blockstore::{
    Fence, VirtualDisk,
    client::{Client, ClientConfig},
};
use fs::{Caller, Fs, InodeNo, Node, mkfs};
use parking_lot::Mutex;
use world::World;

use super::{ADMIN, CLIENTS, Schedule};
use crate::{
    Error,
    targets::{
        blocks::net::Dialer,
        cluster::{observers::ObservedDisk, view::DIRECTORIES},
    },
};

/// A fence id that no session has.
const NO_SESSION: Fence = Fence(u64::MAX - 1);

impl Schedule {
    pub(super) fn set_up(&mut self) -> Result<(), Error> {
        for id in self.servers.servers() {
            self.servers.start(id);
        }
        let made = Arc::new(Mutex::new(false));
        let done = Arc::clone(&made);
        self.with_disk(|world, disk| async move {
            let root = mkfs::Root { uid: 0, gid: 0, mode: 0o777 };
            let formatted = mkfs::format(&world, &disk, root).await.is_ok();
            *done.lock() = formatted && disk.flush().await.is_ok();
        });
        self.until("the volume is formatted", |_| *made.lock())?;
        self.make_directories()
    }

    /// Runs `work` on a new machine, with a virtual disk that belongs to no session.
    pub(super) fn with_disk<F>(
        &mut self,
        work: impl FnOnce(World, Arc<dyn VirtualDisk>) -> F + Send + 'static,
    ) where
        F: Future<Output = ()> + Send,
    {
        let world = self.servers.helper_machine();
        let map = self.servers.map_client(ADMIN, &world);
        let net = self.servers.net.clone();
        let dial = Arc::new(Dialer { net, local: ADMIN, world: world.clone() });
        let (task_world, observers) = (world.clone(), self.observers.clone());
        world.spawn("with disk", async move {
            let disk = loop {
                let settings = ClientConfig::new(NO_SESSION);
                if let Ok(disk) =
                    Client::open(&task_world, map.clone(), dial.clone(), settings).await
                {
                    break disk;
                }
                task_world.clock.sleep(Duration::from_millis(50)).await;
            };
            work(task_world, Arc::new(ObservedDisk { disk, session: NO_SESSION.0, observers }))
                .await;
        });
    }

    fn make_directories(&mut self) -> Result<(), Error> {
        let mount = self.start_mount(CLIENTS);
        let made = Arc::new(Mutex::new(None));
        let (slot, running) = (Arc::clone(&made), Arc::clone(&mount.running));
        let world = mount.world.clone();
        mount.world.spawn("make directories", async move {
            let running = loop {
                if let Some(running) = running.lock().clone() {
                    break running;
                }
                world.clock.sleep(Duration::from_millis(10)).await;
            };
            *slot.lock() = Some(directories(&running.view.fs).await);
        });
        self.until("the directories are made", |_| made.lock().is_some())?;
        self.servers.executor.kill(mount.machine);
        let dirs = made.lock().take().unwrap_or_else(|| Ok(Vec::new()));
        self.dirs =
            dirs.map_err(|error| self.stuck(format!("cannot create the directories: {error}")))?;
        Ok(())
    }
}

/// Creates the workload's directories and unmounts.
async fn directories(fs: &Arc<Fs>) -> Result<Vec<InodeNo>, fs::Error> {
    let mut dirs = Vec::new();
    for name in DIRECTORIES {
        let node = Node::directory(0o777);
        let entry = fs.make(InodeNo::ROOT, name.as_bytes(), node, Caller::default()).await?;
        dirs.push(entry.attributes.ino);
    }
    fs.close().await?;
    Ok(dirs)
}
