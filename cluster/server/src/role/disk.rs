//! Makes a block server or a coordinator wait while its disk is not mounted.
//!
//! A node directory records which of its servers have formatted their directories. Such a server
//! starts on an empty one only after `plumeria disk replace`.

use std::{
    io::ErrorKind,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use blockstore::{ids::ServerId, protocol::empty_disk::EmptyDiskPolicy, server::DiskCheck};
use client::{
    config::{self, Client},
    coordinators::members_file::{self, known_coordinators},
    failure::{Failure, Kind, OrFail as _, Outcome},
    remote::Remote,
    tls,
};
use metrics::catalog::COORDINATOR_DISK_MISSING;
use nodes::NodeDir;
use runtime::{endpoint::Endpoint, parent, reporting};
use wire::{NodeId, Role, auth::Grant};
use world::World;
use world::shell::quoted;

use super::generation::UNFINISHED_RECOVERY;

/// The subdirectory with a coordinator's log and checkpoints.
pub(crate) const COORDINATOR_STATE: &str = "raft";
/// The file that a coordinator's directory has from `init --adopt` until the recovery.
pub(super) const AWAITING_RECOVERY: &str = "awaiting-recovery";
/// How often a waiting coordinator checks its directory.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How often a running block server checks that its disk is mounted.
const UNMOUNT_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// A server whose configuration file belongs to a node directory.
pub(crate) struct NodeServer {
    dir: NodeDir,
    grant: Grant,
}

impl NodeServer {
    /// Returns `None` if `file` is a hand-written configuration.
    pub(crate) fn of(world: &World, file: &Path, grant: Grant) -> Option<Self> {
        let file = std::path::absolute(file).ok()?;
        let dir = NodeDir::new(world, file.parent()?);
        (dir.is_claimed() && dir.role_file(&grant)? == file).then_some(Self { dir, grant })
    }

    /// Records that the server has formatted its directory.
    pub(crate) fn record_formatted(&self) {
        if let Err(error) = self.dir.record_formatted(&self.grant) {
            tracing::warn!(%error, "cannot record that {} has formatted its directory", self.grant);
        }
    }

    /// Whether the coordinator has had state. The nodes of earlier releases have no record, but a
    /// joining coordinator runs before it is admitted. The first one runs before any disk is used, and
    /// before a command of the node can store the list of coordinators.
    fn coordinator_has_run(&self, world: &World, config: &config::Coordinator) -> Outcome<bool> {
        if self.dir.is_formatted(&self.grant) {
            return Ok(true);
        }
        let Some(settings) = self.dir.settings()? else { return Ok(false) };
        if config.joining {
            return Ok(!settings.pending.contains(&self.grant));
        }
        let client = Client::find(self.dir.path());
        if client.is_ok_and(|client| members_file::load(world, &client).is_some()) {
            return Ok(true);
        }
        Ok(settings.block_servers().any(|(id, disk)| {
            let check = DiskCheck::new(ServerId(id.0), disk.to_owned(), EmptyDiskPolicy::Wait);
            self.dir.is_formatted(&Grant::Block(id)) || check.is_formatted(world)
        }))
    }
}

/// Loads a block server's configuration. The server of a node also gets the coordinators that the
/// node knows as seeds, because its own list is on its disk.
pub(crate) fn load_block(
    world: &World,
    file: &Path,
) -> Outcome<(config::Block, Option<NodeServer>)> {
    let mut config: config::Block = config::load(file)?;
    let node = NodeServer::of(world, file, Grant::Block(NodeId(config.node)));
    if let Some(client) = node.as_ref().and_then(|node| Client::find(node.dir.path()).ok()) {
        let seeds = &mut config.client.coordinators;
        for peer in known_coordinators(world, &client) {
            if seeds.iter().all(|seed| seed.node != peer.node) {
                seeds.push(peer);
            }
        }
    }
    Ok((config, node))
}

/// The check of a block server's directory. `node` is `None` for a hand-written configuration.
pub(crate) fn block_check(config: &config::Block, node: Option<&NodeServer>) -> DiskCheck {
    let policy = match node {
        None => EmptyDiskPolicy::ReplaceIfSafe,
        Some(node) if node.dir.is_formatted(&node.grant) => EmptyDiskPolicy::Wait,
        Some(_) => EmptyDiskPolicy::WaitIfUsed,
    };
    DiskCheck::new(ServerId(config.node), config.dir.clone(), policy)
        .with_fast_half(fast_half(config))
}

/// Where a block server should have its index and its journals, if not in its directory.
pub(super) fn fast_half(config: &config::Block) -> Option<PathBuf> {
    Some(blockstore::half_in(config.fast.as_ref()?, ServerId(config.node)))
}

/// Waits until the block server of this process may open its directory.
pub(crate) async fn wait_for_block_disk(
    world: &World,
    config: &config::Block,
    node: Option<&NodeServer>,
    endpoint: &Endpoint,
) -> Outcome {
    let check = block_check(config, node);
    if check.passes(world).await {
        return Ok(());
    }
    let cannot = || format!("block server {} cannot start", config.node);
    // Reports an unusable address now, not after the wait. A Unix socket may be on the disk.
    if !matches!(endpoint.listen, world::Address::Unix(_)) {
        drop(wire::listen(world, &endpoint.listen).await.or_fail(Kind::Failed, cannot)?);
    }
    // Without a members file, nothing is written to the directory.
    let client = config.client.without_members_file();
    let link = Remote::new(world, &client, Role::Block, config.node)?.link(world);
    check
        .wait(world, &*link, parent::report_started_but_waiting)
        .await
        .or_fail(Kind::Failed, cannot)
}

/// Waits until the directory of a node's running block server is no longer the one that it opened,
/// as after `umount --lazy`. The server must stop then, and wait for its disk.
pub(crate) async fn wait_until_unmounted(world: &World, config: &config::Block) -> Failure {
    let identity = async || {
        let dir = config.dir.clone();
        world.blocking(move || dir.metadata().map(|it| (it.dev(), it.ino()))).await
    };
    let opened = identity().await.ok();
    loop {
        world.clock.sleep(UNMOUNT_CHECK_INTERVAL).await;
        let is_gone = match identity().await {
            Ok(found) => opened.is_some_and(|opened| opened != found),
            Err(error) => error.kind() == ErrorKind::NotFound,
        };
        if is_gone {
            let (node, dir) = (config.node, config.dir.display());
            let message = format!("block server {node} stops: {dir} was unmounted or replaced");
            return Failure::new(Kind::Failed, message);
        }
    }
}

/// Whether a coordinator's directory has state, or an operator's consent to start without.
pub(crate) fn is_coordinator_formatted(dir: &Path) -> bool {
    [COORDINATOR_STATE, UNFINISHED_RECOVERY].iter().any(|name| dir.join(name).exists())
}

/// Whether a coordinator may start on its directory. Directories without files are a consent only
/// to join, because a clean-up that deletes all files leaves the same.
pub(crate) fn coordinator_may_start(config: &config::Coordinator) -> bool {
    fn has_files(path: &Path) -> bool {
        let entries = path.read_dir();
        entries.map_or_else(|_| path.exists(), |all| all.flatten().any(|it| has_files(&it.path())))
    }
    let dir = &config.dir;
    is_coordinator_formatted(dir)
        && (config.joining
            || [UNFINISHED_RECOVERY, AWAITING_RECOVERY].iter().any(|it| dir.join(it).exists())
            || has_files(&dir.join(COORDINATOR_STATE)))
}

/// Loads a coordinator's configuration. The coordinator of a node first waits for a directory that
/// it has used before. On an empty one, the first coordinator of a cluster would create a second
/// cluster, and any other would cast votes that its real disk does not record.
pub(crate) async fn load_coordinator(
    world: &World,
    file: &Path,
    exposed: bool,
) -> Outcome<(config::Coordinator, Option<NodeServer>)> {
    let config: config::Coordinator = config::load(file)?;
    let node = NodeServer::of(world, file, Grant::Coordinator(NodeId(config.node)));
    let Some(server) = node.as_ref().filter(|_| !coordinator_may_start(&config)) else {
        return Ok((config, node));
    };
    if !server.coordinator_has_run(world, &config)? {
        return Ok((config, node));
    }
    let remedy = format!(
        "{} holds no state; mount the disk, and the coordinator starts by itself; if the disk is \
         lost for good, run `plumeria disk replace {} {}` on its machine",
        config.dir.display(),
        quoted(server.dir.path()),
        quoted(&config.dir)
    );
    let message = format!("coordinator {} waits for its disk: {remedy}", config.node);
    tracing::warn!("{message}");
    let reporting = report_waiting(world, &config, exposed, remedy).await;
    let reporting = reporting.inspect_err(|failure| {
        tracing::warn!(error = %failure, "`health` cannot learn why the coordinator waits");
    });
    parent::report_started_but_waiting(&message);
    while !config::load(file).is_ok_and(|config| coordinator_may_start(&config)) {
        world.clock.sleep(POLL_INTERVAL).await;
    }
    if let Ok(reporting) = reporting {
        reporting.stop(world.clock.now()).await;
    }
    // A replacement changes the file.
    Ok((config::load(file)?, node))
}

/// Serves only a report with `remedy` at the address of a coordinator that waits for its disk.
async fn report_waiting(
    world: &World,
    config: &config::Coordinator,
    exposed: bool,
    remedy: String,
) -> Outcome<wire::ServerHandle> {
    let endpoint = Endpoint::of_coordinator(config).await?;
    tls::enable_as(world, &config.client, Role::Coordinator, config.node)?;
    endpoint.check_exposure(world, "coordinator", exposed)?;
    let me = config.client.identity(NodeId(config.node), Role::Coordinator);
    let server = wire::Server::new(world, me)
        .others_unavailable(&format!("coordinator {} waits for its disk", config.node));
    let (context, node) = (world.clone(), config.node.to_string());
    let reporter = reporting::reporter(move || {
        reporting::report(&context, Some(remedy.clone()), |metrics| {
            metrics.set_labeled(&COORDINATOR_DISK_MISSING, &node, 1);
        })
    });
    let serving = monitor::rpc::add_to(server, reporter).serve(&endpoint.listen).await;
    serving.or_fail(Kind::Failed, || "cannot serve the coordinator's report".to_owned())
}
