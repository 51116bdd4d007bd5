//! An operator's consent that a server starts on an empty directory.

use std::{path::Path, time::Duration};

use blockstore::{ids::ServerId, map::MapError};
use client::{
    config::{self, Client},
    failure::{Failure, Kind, OrFail as _, Outcome},
};
use nodes::NodeDir;
use world::World;

use crate::{
    admin::{self, Connect},
    role::disk,
};

/// How long one request for the replacement is retried.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause between two requests.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Repeats the consent until the block server has registered.
pub async fn block(
    world: &World,
    cluster: &dyn Connect,
    server: ServerId,
    timeout: Duration,
    on_wait: impl Fn(&str),
) -> Outcome {
    let map = cluster.map(world)?;
    let incarnation = async || {
        let servers = map.servers(world.clock.now() + timeout).await;
        let servers = servers.or_fail(Kind::Unreachable, || "the cluster is unreachable".into())?;
        let info = servers.iter().find(|info| info.server == server);
        info.map(|info| info.incarnation).ok_or_else(|| {
            let message = format!(
                "there is no block server {server}; `plumeria server ls` lists them, and `plumeria \
                 disk add` adds a disk in place of one that was removed"
            );
            Failure::new(Kind::Failed, message)
        })
    };
    let (before, deadline) = (incarnation().await?, world.clock.now() + timeout);
    let mut obstacle = "the coordinators do not answer".to_owned();
    loop {
        let result = map.replace_disk(server, world.clock.now() + ATTEMPT_TIMEOUT).await;
        if incarnation().await? != before {
            break;
        }
        match result {
            Ok(()) => obstacle = format!("block server {server} has not started; see its log"),
            Err(MapError::Refused(reason)) => return Err(Failure::new(Kind::Failed, reason)),
            Err(MapError::NotYet(reason)) if reason != obstacle => {
                on_wait(&reason);
                obstacle = reason;
            }
            Err(_) => {}
        }
        if world.clock.now() >= deadline {
            return Err(Failure::new(Kind::Failed, obstacle));
        }
        world.clock.sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Lets the node's coordinator, whose configuration is `file`, be rebuilt by the others. Returns
/// that configuration as it was before.
pub async fn coordinator(
    world: &World,
    client: &Client,
    node: &NodeDir,
    file: &Path,
    timeout: Duration,
) -> Outcome<config::Coordinator> {
    let config: config::Coordinator = config::load(file)?;
    let config::Coordinator { node: id, dir, .. } = &config;
    if disk::coordinator_may_start(&config) {
        let message = format!(
            "{} holds the state of coordinator {id}; stop it and mount the empty disk first",
            dir.display()
        );
        return Err(Failure::new(Kind::Failed, message));
    }
    let current = admin::current_client(world, client, timeout).await.map_err(|failure| {
        failure.context(
            "only a majority of the other coordinators can rebuild this one; start them, or see \
             `plumeria recover --help`",
        )
    })?;
    // Without `joining`, the first coordinator of a cluster would create a new cluster.
    let mut table: toml::Table = config::read(file)?;
    table.insert("joining".to_owned(), true.into());
    let seeds = toml::Value::try_from(&current.coordinators);
    let seeds = seeds.or_fail(Kind::Failed, || "cannot encode the coordinators".into())?;
    if let Some(client) = table.get_mut("client").and_then(toml::Value::as_table_mut) {
        client.insert("coordinators".to_owned(), seeds);
    }
    node.store(file, &table)?;
    // The consent is on the new disk, so that it does not apply to a later start without that disk.
    super::ownership::give_empty_disk(node, dir)?;
    let files = world.keeping_owners().with_private_files().disk;
    let created = files.create_dir_all(&dir.join(disk::COORDINATOR_STATE));
    let synced = created.and_then(|()| files.sync_dir(dir));
    synced.or_fail(Kind::Failed, || format!("cannot write to {}", dir.display()))?;
    Ok(config)
}
