//! `plumeria disk`: manages the disks of a machine while it serves.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use blockstore::ids::ServerId;
use client::{
    config::{self, Client},
    failure::{Failure, Outcome},
};
use nodes::NodeDir;
use serde_json::json;
use server::node::replace_disk;
use wire::auth::Grant;
use world::World;

use super::default_cluster;
use crate::{args::disk::DiskCommand, output::Output};

pub(crate) async fn run(
    world: &World,
    command: &DiskCommand,
    timeout: Duration,
    output: Output,
) -> Outcome {
    let DiskCommand::Replace(target) = command;
    let cluster = default_cluster::locate(target.cluster.cluster.as_deref())?;
    let client = Client::find(&cluster)?;
    let node = NodeDir::new(world, &cluster);
    match Owner::of(&node, &target.disk)? {
        Owner::Block(server) => {
            let on_wait = |reason: &str| output.line(&format!("waiting: {reason}"));
            replace_disk::block(world, &client, server, timeout, on_wait).await?;
            output.json(&json!({ "role": "block", "node": server.0 }));
            output.line(&format!(
        "block server {server} has started, and is backfilled in the background (see `plumeria \
         server ls`)"
    ));
        }
        Owner::Coordinator(file) => {
            let config::Coordinator { node: id, dir, .. } =
                replace_disk::coordinator(world, &client, &node, &file, timeout).await?;
            output.json(&json!({ "role": "coordinator", "node": id }));
            output.line(&format!(
        "coordinator {id} starts on {}, and the others rebuild it (see `plumeria raft status`)",
        dir.display()
    ));
        }
    }
    Ok(())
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
        let real = |path: &Path| path.canonicalize().or_else(|_| std::path::absolute(path)).ok();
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
            if real(&dir) == real(disk) {
                return Ok(owner);
            }
        }
        Err(Failure::usage(format!(
            "{} is not the directory of a server of the node {}: pass the number of a block server, \
             which `plumeria health` shows",
            disk.display(),
            node.path().display()
        )))
    }
}
