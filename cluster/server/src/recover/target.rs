//! The coordinator in whose place a recovery runs: its configuration, directory and address.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::Arc,
};

use blockstore::protocol::bulk::ConnectionPool;
use client::{
    config,
    coordinators::members_file,
    failure::{Failure, Kind, OrFail as _, Outcome},
    remote::Remote,
    tls,
};
use runtime::{directory::lock_dir, endpoint::Endpoint};
use wire::{Identity, NodeId, Role};
use world::{Address, File, World};

use crate::{
    dev::datadir::{self, DataDir},
    role::{self, block::BlockServer},
};

/// The coordinators that a recovery writes, locked against other processes.
pub struct Target {
    /// The argument that named the target.
    pub(super) path: PathBuf,
    /// One coordinator, or all coordinators of a `dev` cluster. Never empty.
    pub coordinators: Vec<config::Coordinator>,
    /// Where the first coordinator listens.
    pub address: Address,
    /// The coordinators with the addresses that they advertise.
    pub voters: BTreeMap<NodeId, String>,
    /// The block servers of a node directory or of `dev`, which stop together with the coordinator.
    blocks: Vec<config::Block>,
    exposed: bool,
    dev: Option<DataDir>,
    _locks: Vec<Arc<dyn File>>,
}

impl Target {
    /// Opens a coordinator's configuration file, a node directory or a data directory of `dev`.
    pub(super) async fn open(world: &World, path: &Path, exposed: bool) -> Outcome<Self> {
        let dev =
            path.join("plumeria.toml").is_file().then(|| open_dev(world, path)).transpose()?;
        let (coordinators, blocks) = match &dev {
            Some(dev) => (dev.coordinators(), dev.blocks()),
            None if path.is_dir() => {
                (load_roles(world, path, "coordinator-")?, load_roles(world, path, "block-")?)
            }
            None => (vec![config::load(path)?], Vec::new()),
        };
        Self::new(world, path, coordinators, blocks, dev, exposed).await
    }

    /// Opens the directory of a coordinator that has no configuration file.
    pub async fn of_coordinator(world: &World, config: config::Coordinator) -> Outcome<Self> {
        Self::new(world, &config.dir.clone(), vec![config], Vec::new(), None, false).await
    }

    /// Locks the directories of `coordinators`, whose configurations come from `path`.
    async fn new(
        world: &World,
        path: &Path,
        coordinators: Vec<config::Coordinator>,
        blocks: Vec<config::Block>,
        dev: Option<DataDir>,
        exposed: bool,
    ) -> Outcome<Self> {
        let Some(first) = coordinators.first().filter(|_| dev.is_some() || coordinators.len() == 1)
        else {
            return Err(Failure::usage(format!(
                "{} has {} files named coordinator-N.toml: pass a coordinator's configuration file",
                path.display(),
                coordinators.len()
            )));
        };
        tls::enable_as(world, &first.client, Role::Coordinator, first.node)?;
        let endpoint = Endpoint::of_coordinator(first).await?;
        endpoint.check_exposure(world, "coordinator", exposed)?;
        let mut voters = BTreeMap::new();
        for config in &coordinators {
            let address = Endpoint::of_coordinator(config).await?.advertise;
            voters.insert(NodeId(config.node), address.to_string());
        }
        let address = endpoint.listen;
        let locks = coordinators.iter().map(|config| lock_dir(world, &config.dir));
        let locks = locks.collect::<Outcome<_>>()?;
        Ok(Self {
            path: path.to_owned(),
            coordinators,
            address,
            voters,
            blocks,
            exposed,
            dev,
            _locks: locks,
        })
    }

    /// The coordinator that serves during the recovery and keeps its record.
    pub fn coordinator(&self) -> &config::Coordinator {
        &self.coordinators[0]
    }

    /// Starts the directory's stopped block servers in this process, and adds them to `running`.
    pub(super) async fn start_block_servers(
        &self,
        world: &World,
        without: &BTreeSet<u64>,
        running: &mut Vec<BlockServer>,
    ) -> Outcome {
        let is_needed = |config: &&config::Block| {
            !without.contains(&config.node) && !datadir::in_use(world, &config.dir)
        };
        for config in self.blocks.iter().filter(is_needed) {
            let client = members_file::stored_in(&config.client, &config.dir);
            let remote = Remote::new(world, &client, Role::Block, config.node)?;
            if self.dev.is_none() && !role::disk::block_check(config, None).is_formatted(world) {
                return Err(Failure::new(
                    Kind::Failed,
                    format!(
                        "{} holds no data of block server {}: mount its disk, or name the server in \
                         --without",
                        config.dir.display(),
                        config.node
                    ),
                ));
            }
            let pool = ConnectionPool::new(world, remote.me);
            let endpoint = BlockServer::endpoint(world, config, self.exposed).await?;
            let started =
                BlockServer::start(world, config, remote.link(world), &pool, endpoint).await;
            running.push(started.map_err(|failure| {
                failure.context("repair the block server, or name it in --without")
            })?);
        }
        Ok(())
    }

    /// Keeps `dev` from starting the block servers that the recovery has left out.
    pub(super) fn forget_block_servers(&self, without: &BTreeSet<u64>) -> Outcome {
        let Some(dev) = &self.dev else { return Ok(()) };
        without
            .iter()
            .try_for_each(|server| datadir::record_server(&dev.root, *server, false).map(drop))
    }

    /// What the operator does after the recovery.
    pub fn next_steps(&self) -> Vec<String> {
        let path = world::shell::quoted(&self.path);
        let node = self.coordinator().node;
        let add = format!("coordinator {node} is the only voter; add others on empty directories");
        if self.dev.is_some() {
            vec![format!("start the cluster: plumeria dev {path} MOUNTPOINT")]
        } else if self.path.is_dir() {
            vec![
                format!("start the node: systemctl start plumeria, or plumeria run {path}"),
                "remove the lost machines with `plumeria node remove --force`".to_owned(),
                format!("{add} with `plumeria join`"),
            ]
        } else {
            vec![
                format!("start the coordinator: plumeria coordinator --config {path}"),
                format!("{add} with `joining = true` and `plumeria raft add`"),
            ]
        }
    }
}

/// The identity of a coordinator in its files and on the network.
pub(super) fn identity(config: &config::Coordinator) -> Identity {
    config.client.identity(NodeId(config.node), Role::Coordinator)
}

fn open_dev(world: &World, dir: &Path) -> Outcome<DataDir> {
    DataDir::open(world, &datadir::Options { dir: dir.to_owned(), ..datadir::Options::default() })
}

/// The configuration files of one role in a node directory.
fn load_roles<T: config::Check>(world: &World, dir: &Path, prefix: &str) -> Outcome<Vec<T>> {
    let files =
        world.disk.list(dir).or_fail(Kind::Usage, || format!("cannot read {}", dir.display()))?;
    let is_role = |file: &&PathBuf| {
        let name = file.file_name().unwrap_or_default().to_string_lossy();
        name.starts_with(prefix) && name.ends_with(".toml")
    };
    files.iter().filter(is_role).map(|file| config::load(file)).collect()
}
