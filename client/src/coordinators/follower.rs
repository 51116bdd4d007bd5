//! Follows the membership of the coordinators in the background, and keeps the clients of the lock
//! service and the volume map connected to the current members.
//!
//! Each coordinator holds one status query of this process until the membership changes. A new
//! member is therefore known before it can lead, and before the old ones can be removed.

use std::{sync::Arc, time::Duration};

use blockstore::map::{MapClient, MapService};
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use lockservice::{Router, Service};
use tokio::sync::{Notify, watch};
use wire::{Identity, Role};
use world::{Address, Time, World, background::Owned};

use super::{
    directory::Directory,
    survey::{self, Survey},
};
use crate::config::{Client, Peer};

/// How long a command runs before it follows the membership, unless it finds no leader.
const COMMAND_DELAY: Duration = Duration::from_secs(1);
/// The shortest time between two surveys.
const MIN_INTERVAL: Duration = Duration::from_millis(200);
/// The longest time between two surveys while a group has no leader.
const LEADERLESS_INTERVAL: Duration = Duration::from_secs(1);
/// The same while a member is down.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The same while all members report changes.
const WATCH_INTERVAL: Duration = Duration::from_secs(30);

/// Keeps a [`Directory`] up to date until it is stopped or dropped.
pub struct Follower {
    directory: Arc<Directory>,
    /// Requests a survey.
    refresh: Arc<Notify>,
    task: Owned,
}

impl Follower {
    pub(crate) fn start(world: &World, me: Identity, client: &Client) -> Arc<Self> {
        let delay = if me.role == Role::Tool { COMMAND_DELAY } else { Duration::ZERO };
        Self::of(world, Directory::open(world, me, client), delay)
    }

    /// Starts following after `delay`, or as soon as a client finds no leader.
    pub fn of(world: &World, directory: Directory, delay: Duration) -> Arc<Self> {
        let (directory, refresh) = (Arc::new(directory), Arc::new(Notify::new()));
        let work = follow(world.clone(), directory.clone(), refresh.clone(), delay);
        Arc::new(Self { directory, refresh, task: Owned::spawn(world, "coordinators", work) })
    }

    /// The list of coordinators.
    pub fn directory(&self) -> &Directory {
        &self.directory
    }

    /// Stops following the membership.
    pub fn stop(&self) {
        self.task.abort();
    }

    /// A lock service client. It shares leader discovery with `sibling`.
    pub fn router(
        self: &Arc<Self>,
        world: &World,
        sibling: Option<&Router>,
        connect: impl Fn(&World, &Peer) -> Arc<dyn Service> + Send + 'static,
    ) -> Arc<Router> {
        let members = self.services(world, connect);
        Router::following(world.clone(), members, self.refresh.clone(), sibling)
    }

    /// A volume map client.
    pub fn map(
        self: &Arc<Self>,
        world: &World,
        connect: impl Fn(&World, &Peer) -> Arc<dyn MapService> + Send + 'static,
    ) -> MapClient {
        MapClient::following(world, self.services(world, connect), self.refresh.clone())
    }

    /// One service for each current coordinator. A task of `world` calls `connect`, because a
    /// connection is driven by the scheduler that created it.
    fn services<S: Clone + Send + Sync + 'static>(
        self: &Arc<Self>,
        world: &World,
        connect: impl Fn(&World, &Peer) -> S + Send + 'static,
    ) -> watch::Receiver<Arc<[(u64, S)]>> {
        let (mut peers, task_world) = (self.directory.subscribe(), world.clone());
        let mut connected: Vec<(Peer, S)> = Vec::new();
        let mut update = move |peers: &[Peer]| -> Arc<[(u64, S)]> {
            let service = |peer: &Peer| match connected.iter().find(|(old, _)| old == peer) {
                Some(existing) => existing.clone(),
                None => (peer.clone(), connect(&task_world, peer)),
            };
            connected = peers.iter().map(service).collect();
            connected.iter().map(|(peer, service)| (peer.node, service.clone())).collect()
        };
        let (sender, receiver) = watch::channel(update(&peers.borrow_and_update()));
        let follower = self.clone();
        world.spawn("coordinator clients", async move {
            // The membership is followed for as long as any client exists.
            let _follower = follower;
            loop {
                tokio::select! {
                    biased;
                    () = sender.closed() => return,
                    _ = peers.changed() => {}
                }
                sender.send_replace(update(&peers.borrow_and_update()));
            }
        });
        receiver
    }
}

async fn follow(world: World, directory: Arc<Directory>, refresh: Arc<Notify>, delay: Duration) {
    let _ = world.until(world.clock.now() + delay, refresh.notified()).await;
    let mut hints = Vec::new();
    loop {
        let survey = directory.survey(hints, Time::NEVER).await;
        let now = world.clock.now();
        hints = tokio::select! {
            biased;
            hints = wait_for_change(&world, &directory, &survey) => hints,
            () = refresh.notified() => Vec::new(),
        };
        world.clock.sleep_until(now + MIN_INTERVAL).await;
    }
}

/// Waits until a coordinator reports a change or goes away, or the next survey is due. Returns the
/// addresses in the report, because the coordinator may be gone by the time of that survey.
async fn wait_for_change(world: &World, directory: &Directory, survey: &Survey) -> Vec<Address> {
    let interval = if !survey.has_leaders() {
        LEADERLESS_INTERVAL
    } else if survey.down().is_empty() {
        WATCH_INTERVAL
    } else {
        POLL_INTERVAL
    };
    let deadline = world.clock.now() + interval;
    let mut waits = FuturesUnordered::new();
    for (_, address, reply) in survey.replies() {
        let (connection, generation) = (directory.connection(address), reply.generation);
        waits.push(async move { connection.wait_for_change(generation, deadline).await });
    }
    match waits.next().await {
        Some(Ok(reply)) => survey::addresses_in(&reply).into_iter().map(|found| found.1).collect(),
        Some(Err(_)) => Vec::new(),
        None => {
            world.clock.sleep_until(deadline).await;
            Vec::new()
        }
    }
}
