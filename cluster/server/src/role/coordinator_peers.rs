//! A coordinator's knowledge of the other coordinators: the checks before it starts, and the
//! connections to members that its configuration does not list.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use client::{
    config::{self, Peer},
    coordinators::{
        directory::Directory,
        follower::Follower,
        members_file,
        survey::{Settings, Survey},
    },
    failure::{Failure, Kind, Outcome},
};
use lockservice::{Server, Service, Shard};
use replica::Mesh;
use tokio::sync::watch;
use wire::{Identity, NodeId};
use world::{Address, World, background};

/// How long a starting coordinator waits for the status of the others.
const START_SURVEY_TIMEOUT: Duration = Duration::from_secs(1);

/// Compares a coordinator with the running ones, then follows the membership. Must be called before
/// the coordinator listens, so that a reply under its number comes from another process.
pub(crate) async fn check_and_follow(
    world: &World,
    me: Identity,
    config: &config::Coordinator,
    advertise: &Address,
) -> Outcome<Arc<Follower>> {
    let mut client = members_file::stored_in(&config.client, &config.dir);
    client.coordinators.retain(|peer| peer.node != config.node);
    client.coordinators.push(Peer::new(config.node, advertise.clone()));
    let directory = Directory::open(world, me, &client);
    let survey = directory.survey(Vec::new(), world.clock.now() + START_SURVEY_TIMEOUT).await;
    check(config, &survey)?;
    Ok(Follower::of(world, directory, Duration::ZERO))
}

fn check(config: &config::Coordinator, survey: &Survey) -> Outcome {
    let (node, client) = (NodeId(config.node), &config.client);
    if survey.has_replied(node) {
        let message = format!(
            "coordinator {node} is already running at {}; give this coordinator another number, \
             or stop that one",
            survey.address_text(node)
        );
        return Err(Failure::new(Kind::Failed, message));
    }
    let is_new = config.joining && !survey.members().contains(&node);
    if let Some(shards) = survey.lock_shards().filter(|n| is_new && *n != client.lock_shards) {
        return Err(Failure::usage(format!(
            "coordinator {node} cannot join with lock_shards = {}: the cluster has {shards}",
            client.lock_shards
        )));
    }
    if let Some(lease) = survey.lease().filter(|lease| *lease != client.lease) {
        tracing::warn!(
            own = ?client.lease,
            other = ?lease,
            "the coordinators differ in `lease`; give all of them the same value"
        );
    }
    Ok(())
}

/// Opens the connections to the configured coordinators and to all later members. Also returns the
/// configured ones, which are the initial voters of a new cluster.
pub(crate) fn open_mesh(
    world: &World,
    me: Identity,
    config: &config::Coordinator,
    advertise: &Address,
    follower: &Follower,
) -> (Arc<Mesh>, Vec<NodeId>) {
    let configured = config.client.coordinators.iter();
    let mut addresses: BTreeMap<_, _> =
        configured.map(|peer| (NodeId(peer.node), peer.address.clone())).collect();
    addresses.insert(me.node, advertise.clone());
    let mesh = Mesh::new(world, me, &addresses);
    let settings = serde_json::to_string(&Settings::of(&config.client));
    mesh.publish_settings(settings.unwrap_or_default());
    background::spawn(
        world,
        "raft peers",
        introduce(follower.directory().subscribe(), Arc::downgrade(&mesh)),
    );
    (mesh, addresses.into_keys().collect())
}

async fn introduce(mut peers: watch::Receiver<Vec<Peer>>, mesh: Weak<Mesh>) {
    while let Some(mesh) = mesh.upgrade() {
        for peer in peers.borrow_and_update().iter() {
            mesh.introduce(NodeId(peer.node), &peer.address);
        }
        drop(mesh);
        if peers.changed().await.is_err() {
            return;
        }
    }
}

/// For each shard, a service that reaches its current leader. `servers` are this coordinator's.
pub(crate) fn shard_routers(
    world: &World,
    me: Identity,
    follower: &Arc<Follower>,
    servers: &[Arc<Server>],
) -> Vec<Arc<dyn Service>> {
    let router = |(shard, local): (u32, &Arc<Server>)| -> Arc<dyn Service> {
        let local = local.clone();
        follower.router(world, None, move |world, peer| -> Arc<dyn Service> {
            if peer.node == me.node.0 {
                return local.clone();
            }
            lockservice::Remote::new(world, me, &peer.address).at(Shard(shard))
        })
    };
    (0..).zip(servers).map(router).collect()
}
