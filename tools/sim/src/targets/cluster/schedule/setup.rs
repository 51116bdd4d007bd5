//! The start of a schedule: start the servers, format the volume and create the directories.

use std::{sync::Arc, time::Duration};

use blockstore::{
    ids::ServerId, map::Change, protocol::empty_disk::EmptyDiskPolicy, quorum::Quorum,
};
use fs::{Caller, Fs, InodeNo, Node, quota::Limits};

use super::{RECOVERY_TIMEOUT, Schedule};
use crate::{
    Error,
    targets::{
        blocks::net::NodeAddr,
        cluster::{
            model::{Access, Accesses, File, Value},
            tree::Tree,
            workload::random_limits,
        },
    },
};

const SETUP_ADDR: NodeAddr = 851;
/// The number of failure domains of a cluster with the quorum `4of6`.
const ZONES: u64 = 3;

impl Schedule {
    pub(super) fn set_up(&mut self) -> Result<(), Error> {
        for id in self.servers.servers() {
            self.start_new_server(id, String::new());
        }
        if self.features.quorum == Quorum::FourOfSix {
            self.assign_failure_domains()?;
        }
        self.make_directories()
    }

    pub(super) fn start_new_server(&mut self, id: NodeAddr, domain: String) {
        let policy = match self.features.records_disks {
            true => EmptyDiskPolicy::WaitIfUsed,
            false => EmptyDiskPolicy::ReplaceIfSafe,
        };
        self.domains.insert(id, domain);
        self.servers.set_disk_policy(id, policy);
        self.servers.start(id);
    }

    fn assign_failure_domains(&mut self) -> Result<(), Error> {
        self.domains.iter_mut().for_each(|(id, domain)| *domain = format!("zone-{}", id % ZONES));
        let world = self.servers.helper_machine();
        let (map, domains) = (self.servers.map_client(SETUP_ADDR, &world), self.domains.clone());
        self.complete("the failure domains are set", &world.clone(), async move {
            for (id, domain) in domains {
                let set = Change::Set { server: ServerId(id), weight: None, domain: Some(domain) };
                while map.change(set.clone(), world.clock.now() + RECOVERY_TIMEOUT).await.is_err() {
                    world.clock.sleep(Duration::from_millis(10)).await;
                }
            }
        })
    }

    /// Starts client 0, which formats the new volume as it connects, and creates the directories.
    fn make_directories(&mut self) -> Result<(), Error> {
        let has_quota = self.features.has_quota && self.rng.chance(60);
        let limits = has_quota.then(|| random_limits(&mut self.rng, self.stride));
        let mount = self.start_mount(0, None);
        let (world, running) = (mount.world.clone(), Arc::clone(&mount.running));
        let made = self.complete("the directories are made", &mount.world, async move {
            let running = loop {
                if let Some(running) = running.lock().clone() {
                    break running;
                }
                world.clock.sleep(Duration::from_millis(10)).await;
            };
            make_tree(&running.view.fs, limits).await
        })?;
        self.servers.executor.kill(mount.machine);
        let (tree, accesses) =
            made.map_err(|error| self.stuck(format!("cannot create the directories: {error}")))?;
        self.tree = tree;
        let mut recorder = self.recorder.lock();
        let operation = recorder.begin(0, 1);
        recorder.end(operation, accesses, (1, self.clock.now().0));
        Ok(())
    }
}

/// Creates the workload's directories and unmounts. Also returns the changes of their names.
async fn make_tree(fs: &Arc<Fs>, limits: Option<Limits>) -> Result<(Tree, Accesses), fs::Error> {
    let make = async |parent: InodeNo, name: Vec<u8>| {
        fs.make(parent, &name, Node::directory(0o777), Caller::default()).await
    };
    let top = make(InodeNo::ROOT, b"tree".to_vec()).await?.attributes.ino;
    let (mut tree, mut accesses) = (Tree { top, dirs: Vec::new() }, Vec::new());
    for name in tree.directory_names() {
        let attributes = make(top, name.name()).await?.attributes;
        tree.dirs.push(attributes.ino);
        accesses.push((name.register(), Access::Write(Value::File(File::of(&attributes)))));
    }
    if let Some(limits) = limits {
        fs.set_quota(top, limits, |_| {}).await?;
    }
    fs.close().await?;
    Ok((tree, accesses))
}
