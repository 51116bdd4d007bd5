//! `plumeria disk`: manages the disks of a machine while it serves.

mod list;
mod set;

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use blockstore::ids::ServerId;
use client::{
    config::{self, Client},
    failure::{Failure, Kind, Outcome},
};
use nodes::NodeDir;
use serde_json::json;
use server::{
    admin,
    dev::datadir,
    drain,
    node::{
        replace_disk,
        setup::disks::{Disk, Disks, is_same_dir},
    },
};
use wire::auth::Grant;
use world::World;

use super::{default_cluster, drain_progress::DrainProgress};
use crate::{
    args::disk::{DiskCommand, DiskTarget},
    output::{self, Output},
};

pub(crate) async fn run(
    world: &World,
    command: &DiskCommand,
    timeout: Duration,
    output: Output,
) -> Outcome {
    let (DiskCommand::Ls(cluster)
    | DiskCommand::Add { cluster, .. }
    | DiskCommand::Set { target: DiskTarget { cluster, .. }, .. }
    | DiskCommand::Replace { target: DiskTarget { cluster, .. }, .. }
    | DiskCommand::Remove(DiskTarget { cluster, .. })) = command;
    if matches!(command, DiskCommand::Replace { .. } | DiskCommand::Remove(_)) {
        default_cluster::require_unambiguous(cluster, timeout)?;
    }
    let cluster = default_cluster::locate(cluster.cluster.as_deref())?;
    let context = Context { world, cluster, timeout, output };
    match command {
        DiskCommand::Ls(_) => {
            list::run(world, &context.disks()?, &NodeDir::new(world, &context.cluster), output)
                .await
        }
        DiskCommand::Set { target, fast, .. } => context.set(&target.disk, fast.as_deref()).await,
        DiskCommand::Add { path, fast, .. } => {
            let (Disk { server, path, .. }, changed) = context.add(path, fast.as_deref()).await?;
            output.json(&json!({ "server": server.0, "path": path, "changed": changed }));
            Ok(())
        }
        DiskCommand::Replace { target, with: None } => {
            for disk in context.disks_named_by(&target.disk) {
                context.replace(&disk).await?;
            }
            Ok(())
        }
        DiskCommand::Replace { target, with: Some(new) } => {
            context.migrate(&target.disk, new).await
        }
        DiskCommand::Remove(target) => {
            let server = context.block_server(&target.disk)?;
            context.remove(server).await?;
            output.json(&json!({ "server": server.0, "state": "removed" }));
            Ok(())
        }
    }
}

/// What all subcommands need.
struct Context<'a> {
    world: &'a World,
    cluster: PathBuf,
    timeout: Duration,
    output: Output,
}

impl Context<'_> {
    fn disks(&self) -> Outcome<Disks<'_>> {
        Disks::open(self.world, &self.cluster, self.timeout)
    }

    /// The disk of `server`, if the command runs on its machine.
    fn local(&self, server: ServerId) -> Option<(Disks<'_>, Disk)> {
        let disks = self.disks().ok()?;
        let disk = disks.find(server).ok()??;
        Some((disks, disk))
    }

    fn block_server(&self, disk: &Path) -> Outcome<ServerId> {
        match Owner::of(&NodeDir::new(self.world, &self.cluster), disk)? {
            Owner::Block(server) => Ok(server),
            Owner::Coordinator(_) => Err(Failure::usage(format!(
                "{} is the directory of the coordinator, but this needs a block server's",
                disk.display()
            ))),
        }
    }

    async fn add(&self, path: &Path, fast: Option<&Path>) -> Outcome<(Disk, bool)> {
        let disks = self.disks()?;
        let (disk, is_new) = disks.add(path, fast).await?;
        let (server, shown) = (disk.server, disk.path.display());
        if !disks.is_running() {
            self.output
                .line(&format!("block server {server} on {shown} starts with `plumeria run`"));
            return Ok((disk, is_new));
        }
        disks.wait_until_up(server).await?;
        self.output.line(&match is_new {
            true => format!(
                "block server {server} serves {shown}, and gets its share of the data in the \
                 background (see `plumeria disk ls`)"
            ),
            false => format!("block server {server} already serves {shown}"),
        });
        Ok((disk, is_new))
    }

    /// The numbers of the servers that have lost their halves in the directory `name`, or else `name`.
    fn disks_named_by(&self, name: &Path) -> Vec<PathBuf> {
        let Ok(disks) = self.disks() else { return vec![name.to_owned()] };
        let has_lost_half = |disk: &Disk| {
            let half = disks.fast_half(disk);
            half.problem.is_some() && half.configured.is_some_and(|it| is_same_dir(&it, name))
        };
        let lost = disks.list().unwrap_or_default().into_iter().filter(has_lost_half);
        let lost: Vec<PathBuf> = lost.map(|disk| disk.server.to_string().into()).collect();
        if lost.is_empty() { vec![name.to_owned()] } else { lost }
    }

    async fn replace(&self, disk: &Path) -> Outcome {
        let Self { world, timeout, output, .. } = *self;
        let (client, node) = (Client::find(&self.cluster)?, NodeDir::new(world, &self.cluster));
        match Owner::of(&node, disk)? {
            Owner::Block(server) => {
                if let Some((disks, disk)) = self.local(server) {
                    disks.wait_until_missed(&disk).await?;
                }
                let on_wait =
                    |reason: &str| output.line(&format!("waiting: {}", output::printable(reason)));
                replace_disk::block(world, &client, server, timeout, on_wait).await?;
                output.json(&json!({ "role": "block", "node": server.0 }));
                output.line(&format!(
                    "block server {server} has started, and is backfilled in the background (see \
                     `plumeria server ls`)"
                ));
            }
            Owner::Coordinator(file) => {
                let config::Coordinator { node: id, dir, .. } =
                    replace_disk::coordinator(world, &client, &node, &file, timeout).await?;
                output.json(&json!({ "role": "coordinator", "node": id }));
                output.line(&format!(
                    "coordinator {id} starts on {}, and the others rebuild it (see `plumeria raft \
                     status`)",
                    dir.display()
                ));
            }
        }
        Ok(())
    }

    /// Adds the disk at `new`, and removes the `old` one.
    async fn migrate(&self, old: &Path, new: &Path) -> Outcome {
        let old = self.block_server(old)?;
        let Some((disks, disk)) = self.local(old) else {
            return Err(Failure::usage(format!(
                "block server {old} is not on this node: --with works only on the disk's own machine"
            )));
        };
        if is_same_dir(&disk.path, new) {
            return Err(Failure::usage(
                "--with needs another path than the old disk's; omit it for a new disk at the same path",
            ));
        }
        let client = Client::find(&self.cluster)?;
        server::check_replacement(self.world, &client, old.0, new, self.timeout).await?;
        let (new, _) = self.add(new, disks.fast_half(&disk).configured.as_deref()).await?;
        self.remove(old).await?;
        self.output.json(&json!({ "role": "block", "node": new.server.0, "removed": old.0 }));
        Ok(())
    }

    async fn remove(&self, server: ServerId) -> Outcome {
        let Self { world, timeout, output, .. } = *self;
        let (client, local) = (Client::find(&self.cluster)?, self.local(server));
        let servers = admin::servers(world, &client, timeout).await?;
        if local.is_none() && servers.iter().all(|row| row.0.server != server) {
            let message =
                format!("there is no block server {server}; `plumeria server ls` lists them");
            return Err(Failure::new(Kind::Failed, message));
        }
        let progress = DrainProgress::new(world, output);
        let on_step = |step: drain::Step<'_>| progress.show(step);
        server::remove_disk(world, &client, server.0, timeout, &on_step).await?;
        drop(progress);
        datadir::record_server(&self.cluster, server.0, false)?;
        let mut shown = "its disk".to_owned();
        if let Some((disks, disk)) = local {
            disks.forget(&disk).await?;
            shown = disk.path.display().to_string();
        }
        output.line(&format!("{shown} can be unmounted; empty it before you use it again"));
        Ok(())
    }
}

/// The server that uses a disk.
enum Owner {
    Block(ServerId),
    /// The coordinator of this node, with its configuration file.
    Coordinator(PathBuf),
}

impl Owner {
    /// Resolves a block server's number, or the directory of one of the servers of `node`.
    fn of(node: &NodeDir, disk: &Path) -> Outcome<Self> {
        if let Some(number) = disk.to_str().and_then(|text| text.parse().ok()) {
            return Ok(Self::Block(ServerId(number)));
        }
        let roles = if node.is_claimed() { node.roles()? } else { Vec::new() };
        for (grant, file) in roles {
            let (dir, owner) = match grant {
                Grant::Block(id) => {
                    (config::load::<config::Block>(&file)?.dir, Self::Block(ServerId(id.0)))
                }
                Grant::Coordinator(_) => {
                    (config::load::<config::Coordinator>(&file)?.dir, Self::Coordinator(file))
                }
                _ => continue,
            };
            if is_same_dir(&dir, disk) {
                return Ok(owner);
            }
        }
        Err(Failure::usage(format!(
            "{} is not the directory of a server of the node {}: pass the number of a block server, \
             which `plumeria health` shows, or add a new disk with `plumeria disk add`",
            disk.display(),
            node.path().display()
        )))
    }
}
