//! This process's list of the coordinators. It starts from the stored list or the seeds, and every
//! survey brings it up to date.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use parking_lot::Mutex;
use replica::StatusClient;
use tokio::sync::watch;
use wire::{Identity, Role};
use world::{Address, Time, World};

use super::{
    members_file,
    survey::{self, Survey},
};
use crate::config::{Client, Peer};

/// The timeout of a status request to one coordinator.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// The coordinators of one cluster, as far as this process knows them.
pub struct Directory {
    world: World,
    me: Identity,
    client: Client,
    current: watch::Sender<Vec<Peer>>,
    /// The list from which the next start would begin, sorted by node.
    stored: Mutex<Vec<Peer>>,
    has_warned: AtomicBool,
    connections: Mutex<BTreeMap<Address, StatusClient>>,
}

impl Directory {
    /// Starts from the stored coordinators of `client`, or else from its seeds.
    pub fn open(world: &World, me: Identity, client: &Client) -> Self {
        let current =
            members_file::load(world, client).unwrap_or_else(|| client.coordinators.clone());
        let mut stored = current.clone();
        stored.sort_by_key(|peer| peer.node);
        Self {
            world: world.clone(),
            me,
            client: client.clone(),
            current: watch::Sender::new(current),
            stored: Mutex::new(stored),
            has_warned: AtomicBool::new(false),
            connections: Mutex::default(),
        }
    }

    /// Receives each change of the list.
    pub fn subscribe(&self) -> watch::Receiver<Vec<Peer>> {
        self.current.subscribe()
    }

    /// The coordinators that are known now.
    pub fn current(&self) -> Vec<Peer> {
        self.current.borrow().clone()
    }

    pub(super) fn connection(&self, address: &Address) -> StatusClient {
        let connect = || StatusClient::new(&self.world, self.me, address);
        self.connections.lock().entry(address.clone()).or_insert_with(connect).clone()
    }

    /// Queries the known coordinators, `hints`, and all members that they report. Queries the seeds
    /// too if that finds no leader. Updates and stores the list.
    #[world::compile_once]
    pub async fn survey(&self, hints: Vec<Address>, deadline: Time) -> Survey {
        let known = self.current();
        let mut survey = Survey::new(&known);
        survey.add_addresses(&self.client.coordinators);
        let mut asked = BTreeSet::new();
        let addresses = known.into_iter().map(|peer| peer.address).chain(hints).collect();
        self.query(addresses, &mut asked, &mut survey, deadline).await;
        if !survey.has_leaders() || !survey.down().is_empty() {
            let is_wanted = |seed: &&Peer| {
                !survey.has_leaders() || survey.down().iter().any(|node| node.0 == seed.node)
            };
            let seeds = self.client.coordinators.iter().filter(is_wanted);
            let seeds = seeds.map(|seed| seed.address.clone()).collect();
            self.query(seeds, &mut asked, &mut survey, deadline).await;
        }
        self.connections.lock().retain(|address, _| asked.contains(address));
        if survey.has_replies() {
            self.publish(survey.coordinators(true));
            self.store().await;
        }
        survey
    }

    /// Queries `pending` concurrently, and every further address in the replies.
    async fn query(
        &self,
        mut pending: Vec<Address>,
        asked: &mut BTreeSet<Address>,
        survey: &mut Survey,
        deadline: Time,
    ) {
        let mut calls = FuturesUnordered::new();
        loop {
            let deadline = deadline.min(self.world.clock.now() + STATUS_TIMEOUT);
            for address in pending.drain(..).filter(|address| asked.insert(address.clone())) {
                let connection = self.connection(&address);
                calls.push(async move { (address, connection.fetch(deadline).await) });
            }
            match calls.next().await {
                Some((address, Ok(reply))) => {
                    pending.extend(survey::addresses_in(&reply).into_iter().map(|found| found.1));
                    survey.record(address, reply);
                    // A new member is needed now, not after the timeout of a dead one.
                    self.publish(survey.coordinators(false));
                }
                Some((address, Err(error))) => {
                    tracing::debug!(%address, %error, "a coordinator did not report its status");
                }
                None => return,
            }
        }
    }

    fn publish(&self, coordinators: Vec<Peer>) {
        self.current.send_if_modified(|current| {
            let is_new = *current != coordinators && !coordinators.is_empty();
            if is_new {
                let numbers = |peers: &[Peer]| peers.iter().map(|peer| peer.node).collect();
                let nodes: BTreeSet<u64> = numbers(&coordinators);
                if nodes != numbers(current) {
                    tracing::info!(?nodes, "the list of coordinators has changed");
                }
                *current = coordinators;
            }
            is_new
        });
    }

    /// Stores the list if it has changed. After a failure, the next survey tries again.
    async fn store(&self) {
        let current = self.current();
        let is_stored = *self.stored.lock() == current;
        let Some(file) = self.client.members_file.as_ref().filter(|_| !is_stored) else { return };
        let cluster = self.client.cluster;
        match members_file::store(&self.world, file.clone(), cluster, current.clone()).await {
            Ok(()) => *self.stored.lock() = current,
            // Commands are often run by users who may not write there.
            Err(error) if self.me.role == Role::Tool || self.has_warned.swap(true, Relaxed) => {
                tracing::debug!(?file, %error, "cannot store the list of coordinators");
            }
            Err(error) => tracing::warn!(
                ?file,
                %error,
                "cannot store the list of coordinators, so the next start depends on the seeds; \
                 set `members_file` to a writable path"
            ),
        }
    }
}
