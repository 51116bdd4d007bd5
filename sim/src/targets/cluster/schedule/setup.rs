//! How a schedule begins: the servers start, the volume is formatted, its directories are made.

use std::sync::Arc;
use std::time::Duration;

use blockstore::client::{Client, ClientConfig};
use blockstore::{Fence, VirtualDisk};
use fs::{Caller, Fs, InodeNo, Node, mkfs};
use parking_lot::Mutex;
use world::World;

use super::{CLIENTS, MAKER, Schedule};
use crate::Error;
use crate::targets::blocks::net::Phone;
use crate::targets::cluster::observers::Disk;
use crate::targets::cluster::view::DIRECTORIES;

/// No session has this number.
const NOBODY: Fence = Fence(u64::MAX - 1);

impl Schedule {
    pub(super) fn begin(&mut self) -> Result<(), Error> {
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

    /// Has something done with the virtual disk, by nobody's session, on a machine of its own.
    pub(super) fn with_disk<F>(
        &mut self,
        work: impl FnOnce(World, Arc<dyn VirtualDisk>) -> F + Send + 'static,
    ) where
        F: Future<Output = ()> + Send,
    {
        let world = self.servers.bystander();
        let map = self.servers.map_client(MAKER, &world);
        let net = self.servers.net.clone();
        let dial = Arc::new(Phone { net, me: MAKER, world: world.clone() });
        let (own, eyes) = (world.clone(), self.eyes.clone());
        world.spawn("with disk", async move {
            let disk = loop {
                let settings = ClientConfig::new(NOBODY);
                if let Ok(disk) = Client::open(&own, map.clone(), dial.clone(), settings).await {
                    break disk;
                }
                own.clock.sleep(Duration::from_millis(50)).await;
            };
            work(own, Arc::new(Disk { disk, session: NOBODY.0, eyes })).await;
        });
    }

    fn make_directories(&mut self) -> Result<(), Error> {
        let mount = self.begin_mount(CLIENTS);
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
        self.dirs = dirs.map_err(|error| self.stuck(format!("no directories: {error}")))?;
        Ok(())
    }
}

/// Makes the directories that clients work in, and unmounts.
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
