//! Lists, adds and removes the disks of a node while it serves.
//!
//! A command only changes the node directory and the cluster. The supervisor follows the directory.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime},
};

use blockstore::{
    engine::DiskLabel,
    ids::ServerId,
    map::{MachineReport, ServerInfo},
    protocol::identity::MapStatus,
};
use client::{
    config::{self, Client},
    failure::{Failure, Kind, OrFail as _, Outcome},
    tls::{self, renewal},
};
use nodes::{MAX_DISKS, NodeDir, NodeSettings};
use wire::{ClusterId, NodeId, auth::Grant};
use world::{File, World};

use super::{
    fast::{self, FastHalf},
    files, plan, preflight,
};
use crate::{
    admin::{self, Connect as _},
    dev::datadir,
    node::ownership::give_empty_disk,
};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Limit on a request whose answer a command can do without.
const OPTIONAL_TIMEOUT: Duration = Duration::from_secs(10);

/// A block server of this node.
#[derive(Clone, Debug)]
pub struct Disk {
    /// The server's number.
    pub server: ServerId,
    /// Its directory.
    pub path: PathBuf,
}

/// The disks of the node in one directory.
pub struct Disks<'a> {
    world: &'a World,
    dir: NodeDir,
    timeout: Duration,
}

/// Reads the settings of a node that must be complete.
pub(crate) fn settings_of(dir: &NodeDir) -> Outcome<NodeSettings> {
    dir.settings()?.ok_or_else(|| {
        if dir.path().join("plumeria.toml").is_file() {
            let dir = world::shell::quoted(dir.path());
            return Failure::usage(format!(
                "{dir} belongs to `plumeria dev`, which has no nodes or disks: `plumeria server ls \
                 {dir}` lists its block servers"
            ));
        }
        let path = dir.path().canonicalize().unwrap_or_default();
        if matches!(client::mount_table::containing(&path), Ok(Some(_))) {
            return Failure::usage(format!(
                "{} is inside a mount: pass a node directory, or list the block servers with \
                 `plumeria server ls`",
                dir.path().display()
            ));
        }
        Failure::usage(format!(
            "{} is not a complete node directory: mount or unlock its disk, or for a new node run \
             `plumeria init` or `plumeria join` first",
            dir.path().display()
        ))
    })
}

/// Whether two paths name one directory, which need not exist.
pub fn is_same_dir(first: &Path, second: &Path) -> bool {
    let real = |path: &Path| path.canonicalize().or_else(|_| std::path::absolute(path)).ok();
    real(first) == real(second)
}

impl<'a> Disks<'a> {
    /// Fails unless `dir` is a node directory. Each step of a command may take `timeout`.
    pub fn open(world: &'a World, dir: &Path, timeout: Duration) -> Outcome<Self> {
        let dir = NodeDir::new(world, &plan::absolute(dir)?);
        settings_of(&dir)?;
        Ok(Self { world, dir, timeout })
    }

    /// The node's disks, by number.
    pub fn list(&self) -> Outcome<Vec<Disk>> {
        let settings = settings_of(&self.dir)?;
        let disk = |(id, path): (NodeId, &Path)| {
            // An operator may have edited the file.
            let file = self.dir.role_file(&Grant::Block(id)).unwrap_or_default();
            let path =
                config::load::<config::Block>(&file).map_or_else(|_| path.into(), |it| it.dir);
            Disk { server: ServerId(id.0), path }
        };
        Ok(settings.block_servers().map(disk).collect())
    }

    /// The disk of `server`, if that belongs to this node.
    pub fn find(&self, server: ServerId) -> Outcome<Option<Disk>> {
        Ok(self.list()?.into_iter().find(|disk| disk.server == server))
    }

    /// What the cluster knows about the block servers.
    pub async fn query(&self) -> Outcome<(Vec<ServerInfo>, MapStatus)> {
        let (client, timeout) = (self.client()?, self.timeout.min(OPTIONAL_TIMEOUT));
        let (servers, status) = tokio::try_join!(
            admin::servers(self.world, &client, timeout),
            admin::map_status(self.world, &client, timeout)
        )?;
        Ok((servers.into_iter().map(|row| row.0).collect(), status))
    }

    /// Whether `plumeria run` runs on the directory.
    pub fn is_running(&self) -> bool {
        matches!(self.dir.lock(), Err(nodes::Error::Refused(_)))
    }

    /// Sets up a block server on `path`, which is empty or one of this node's earlier disks, with its
    /// index and journals in `fast`. Returns whether it is new.
    pub async fn add(&self, path: &Path, fast: Option<&Path>) -> Outcome<(Disk, bool)> {
        let (path, fast) = (plan::absolute(path)?, fast.map(plan::absolute).transpose()?);
        self.forget_replaced(std::slice::from_ref(&path)).await?;
        let _lock = self.lock().await?;
        let mut settings = settings_of(&self.dir)?;
        if let Some(disk) = self.list()?.into_iter().find(|disk| is_same_dir(&disk.path, &path)) {
            let id = NodeId(disk.server.0);
            let is_complete = self.dir.role_file(&Grant::Block(id)).is_some_and(|it| it.exists());
            if self.dir.is_formatted(&Grant::Block(id))
                && DiskLabel::read(self.world, &path).is_none()
            {
                return Err(Failure::usage(format!(
                    "{} belongs to block server {id}, but lacks its data: mount its disk, or run \
                     `plumeria disk replace {id}` if this is a new one",
                    path.display()
                )));
            }
            if !is_complete {
                files::write_block(&self.dir, &settings, id, fast.as_deref())?;
            } else if fast.is_some() && fast != fast::configured(&self.dir, id) {
                return Err(Failure::usage(format!(
                    "{} is already set up: run `plumeria disk set {id} --fast DIR`",
                    path.display()
                )));
            }
            return Ok((disk, !is_complete));
        }
        let id = self.place(&mut settings, &path).await?;
        if let Some(fast) = &fast {
            preflight::check_fast(self.world, &self.dir, fast, &[&path])?;
        }
        let grant = Grant::Block(id);
        let address = settings.machine.address_of(&grant)?;
        let listener =
            preflight::listen(self.world, &settings.machine, settings.listen, &grant).await?;
        renewal::agent()?
            .add_block_server(id, &address, self.world.clock.now() + self.timeout)
            .await
            .map_err(|error| {
                Failure::from(error).context(
                    "cannot add the disk to this node's certificate, which needs the role block \
                     or coordinator",
                )
            })?;
        drop(listener);
        if DiskLabel::read(self.world, &path).is_some() {
            self.dir.record_formatted(&grant)?;
        }
        settings.grants.insert(grant.clone());
        settings.pending.insert(grant);
        // The supervisor starts the server as soon as it has a file.
        self.dir.store_settings(&settings)?;
        files::write_block(&self.dir, &settings, id, fast.as_deref())?;
        Ok((Disk { server: ServerId(id.0), path }, true))
    }

    /// Where `disk` has its index and its journals. Blocks.
    pub fn fast_half(&self, disk: &Disk) -> FastHalf {
        FastHalf::of(self.world, &self.dir, disk.server, &disk.path)
    }

    /// Has the server of `disk` move its index and journals to `fast`, or back.
    pub async fn set_fast(&self, disk: &Disk, fast: Option<&Path>) -> Outcome {
        let (fast, _lock) = (fast.map(plan::absolute).transpose()?, self.lock().await?);
        if let Some(fast) = &fast {
            preflight::check_fast(self.world, &self.dir, fast, &[&disk.path])?;
        }
        let (half, target) = (self.fast_half(disk), fast.as_ref().unwrap_or(&disk.path));
        let source = half.path.as_ref().unwrap_or(&disk.path);
        let free = self.world.disk.space(target).map_or(u64::MAX, |space| space.free);
        let is_there = half.path.as_deref().and_then(Path::parent) == fast.as_deref();
        if !is_there && fast::half_bytes(source) > free {
            let needed = monitor::format::bytes(fast::half_bytes(source));
            return Err(Failure::usage(format!(
                "{} needs {needed} of free space",
                target.display()
            )));
        }
        fast::store(&self.dir, NodeId(disk.server.0), fast.as_deref())
    }

    /// Checks the disk at `path`, enters it into `settings`, and returns the ID of its server.
    async fn place(&self, settings: &mut NodeSettings, path: &Path) -> Outcome<NodeId> {
        if settings.machine.host.is_empty() {
            return Err(Failure::usage(format!(
                "node {} runs no server: run `plumeria join` with --disk and a token that has the \
                 block role",
                settings.node
            )));
        }
        let (client, node) = (self.client()?, settings.node);
        let used = plan::used_disk(self.world, path, ClusterId(client.cluster));
        if used.is_none() {
            preflight::check_disk(self.world, &self.dir, path)?;
            give_empty_disk(&self.dir, path)?;
        }
        preflight::check_differs(path, &settings.disks)?;
        preflight::warn_of_file_system(path);
        let servers = admin::servers(self.world, &client, self.timeout).await?;
        let is_known = |id: NodeId| servers.iter().any(|row| row.0.server.0 == id.0);
        if let Some(label) = used {
            let id = NodeId(label.server);
            if !is_known(id) {
                return Err(Failure::usage(format!(
                    "{} holds old data of block server {id}, which was removed: empty it first",
                    path.display()
                )));
            }
            plan::put_back(&mut settings.disks, path.to_owned(), label, Some(node))?;
            return Ok(id);
        }
        // A reinstalled machine may not know all the numbers that its node has used.
        let removed = self.removed_servers(&client, node).await;
        let is_free = |index: &usize| {
            let id = nodes::block_id(node, *index);
            !is_known(id) && !removed.contains(&ServerId(id.0))
        };
        let index = (settings.disks.len()..MAX_DISKS).find(is_free).ok_or_else(|| {
            Failure::usage(format!(
                "node {node} has used all its {MAX_DISKS} numbers for disks: remove the node, and \
                 join again"
            ))
        })?;
        settings.disks.resize(index, PathBuf::new());
        settings.disks.push(path.to_owned());
        Ok(nodes::block_id(node, index))
    }

    /// Those numbers of `node` that the cluster has removed.
    async fn removed_servers(&self, client: &Client, node: u64) -> Vec<ServerId> {
        let report = MachineReport {
            machine: node,
            servers: (0..MAX_DISKS).map(|disk| ServerId(nodes::block_id(node, disk).0)).collect(),
            ..MachineReport::default()
        };
        let Ok(map) = client.map(self.world) else { return Vec::new() };
        let status = map.report_machine(&report, self.world.clock.now() + self.timeout).await;
        status.map(|status| status.removed).unwrap_or_default()
    }

    /// Waits until a server that was added is up.
    pub async fn wait_until_up(&self, server: ServerId) -> Outcome {
        let (map, clock) = (self.client()?.map(self.world)?, &self.world.clock);
        let deadline = clock.now() + self.timeout;
        while clock.now() < deadline {
            let servers = map.servers(deadline).await.unwrap_or_default();
            if servers.iter().any(|info| info.server == server && admin::is_up(info)) {
                return Ok(());
            }
            clock.sleep(POLL_INTERVAL).await;
        }
        let message = format!(
            "block server {server} is set up, but has not started: see the log of `plumeria run`"
        );
        Err(Failure::new(Kind::Failed, message))
    }

    /// If the directory of `disk` is no longer the one that its server has formatted, waits until the
    /// server has been restarted and has noticed that.
    pub async fn wait_until_missed(&self, disk: &Disk) -> Outcome {
        let half = self.fast_half(disk);
        if DiskLabel::read(self.world, &disk.path).is_some() && half.problem.is_none() {
            return Ok(());
        }
        for dir in [&disk.path].into_iter().chain(&half.configured) {
            give_empty_disk(&self.dir, dir)?;
        }
        // The supervisor ends its pause before a restart when the file changes.
        let file = self.dir.role_file(&Grant::Block(NodeId(disk.server.0))).unwrap_or_default();
        let touched = std::fs::File::open(&file).and_then(|it| it.set_modified(SystemTime::now()));
        touched.or_fail(Kind::Failed, || format!("cannot write {}", file.display()))?;
        let (map, clock) = (self.client()?.map(self.world)?, &self.world.clock);
        let deadline = clock.now() + self.timeout.min(OPTIONAL_TIMEOUT);
        while let Ok(status) = map.status(deadline).await
            && status.waiting.iter().all(|waiting| waiting.server != disk.server)
            && clock.now() < deadline
        {
            clock.sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Deletes the configuration of a server that was removed, and waits until it has closed its disk.
    pub async fn forget(&self, disk: &Disk) -> Outcome {
        let lock = self.lock().await?;
        self.dir.forget_block_server(NodeId(disk.server.0))?;
        drop(lock);
        let (world, clock) = (self.world, &self.world.clock);
        let closed = async {
            loop {
                let (files, path) = (world.clone(), disk.path.clone());
                if !world.blocking(move || datadir::in_use(&files, &path)).await {
                    return;
                }
                clock.sleep(POLL_INTERVAL).await;
            }
        };
        if world.until(clock.now() + self.timeout, closed).await.is_err() {
            tracing::warn!("block server {} still has {} open", disk.server, disk.path.display());
        }
        Ok(())
    }

    /// Forgets the servers that were removed, and in whose place one of `paths` has an empty disk. The
    /// supervisor does so too, but may not have run since.
    pub(crate) async fn forget_replaced(&self, paths: &[PathBuf]) -> Outcome {
        let pending = settings_of(&self.dir)?.pending;
        let mut disks = self.list()?;
        disks.retain(|disk| {
            paths.iter().any(|path| is_same_dir(path, &disk.path))
                && !pending.contains(&Grant::Block(NodeId(disk.server.0)))
                && DiskLabel::read(self.world, &disk.path).is_none()
        });
        if disks.is_empty() {
            return Ok(());
        }
        let (servers, _) = self.query().await?;
        for disk in disks.iter().filter(|disk| servers.iter().all(|it| it.server != disk.server)) {
            self.forget(disk).await?;
        }
        Ok(())
    }

    fn client(&self) -> Outcome<Client> {
        let client = Client::find(self.dir.path())?;
        tls::enable(self.world, &client)?;
        Ok(client)
    }

    async fn lock(&self) -> Outcome<Arc<dyn File>> {
        let deadline = self.world.clock.now() + self.timeout;
        loop {
            if let Some(lock) = self.dir.try_lock_settings()? {
                return Ok(lock);
            }
            if self.world.clock.now() >= deadline {
                let shown = self.dir.path().display();
                let message = format!("another command is changing {shown}: try again");
                return Err(Failure::new(Kind::Failed, message));
            }
            self.world.clock.sleep(POLL_INTERVAL).await;
        }
    }
}
