//! Connections to workers: direct calls within this process, and gRPC to other processes.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Weak},
};

use parking_lot::Mutex;
use world::{Address, World};

use super::{client::Client, service::Service};
use crate::error::Error;

/// At this number of clients, those that are not in use are dropped. Workers that have left, or changed
/// their addresses, leave clients behind.
const MAX_CLIENTS: usize = 8192;

/// The address of a worker: `unix:/path`, `host:port`, or a name for an in-process worker.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
pub struct WorkerAddress(pub String);

impl fmt::Display for WorkerAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl WorkerAddress {
    /// The worker's host. An in-process name counts as its own host.
    pub(crate) fn host(&self) -> String {
        self.0.parse::<Address>().map_or_else(|_| self.0.clone(), |address| address.host())
    }
}

impl From<&Address> for WorkerAddress {
    fn from(address: &Address) -> Self {
        Self(address.to_string())
    }
}

/// The workers reachable from this process. Create one per process; clones are cheap.
#[derive(Clone)]
pub struct Peers {
    inner: Arc<Inner>,
}

struct Inner {
    world: World,
    identity: Option<wire::Identity>,
    local: Mutex<BTreeMap<WorkerAddress, Weak<dyn Service>>>,
    clients: Mutex<BTreeMap<WorkerAddress, Arc<Client>>>,
}

impl Peers {
    /// `identity` is presented to remote workers. Without it, only in-process workers are
    /// reachable.
    #[must_use]
    pub fn new(world: &World, identity: Option<wire::Identity>) -> Self {
        let inner = Inner {
            world: world.clone(),
            identity,
            local: Mutex::default(),
            clients: Mutex::default(),
        };
        Self { inner: Arc::new(inner) }
    }

    /// Registers an in-process worker.
    pub(crate) fn add(&self, place: &WorkerAddress, worker: Weak<dyn Service>) {
        self.inner.local.lock().insert(place.clone(), worker);
    }

    /// Whether the worker at `place` runs in this process.
    pub(crate) fn is_local(&self, place: &WorkerAddress) -> bool {
        self.inner.local.lock().contains_key(place)
    }

    /// The in-process worker at `place`, or else a cached gRPC client for it.
    pub(crate) fn get(&self, place: &WorkerAddress) -> Result<Arc<dyn Service>, Error> {
        if let Some(worker) = self.inner.local.lock().get(place).and_then(Weak::upgrade) {
            return Ok(worker);
        }
        let failed = |reason: String| Error::Worker { place: place.0.clone(), reason };
        let mut clients = self.inner.clients.lock();
        if let Some(client) = clients.get(place) {
            return Ok(client.clone());
        }
        let identity = self.inner.identity.ok_or_else(|| {
            failed("not an in-process worker, and remote workers are not configured".to_owned())
        })?;
        let address: Address =
            place.0.parse().map_err(|error: world::AddressError| failed(error.to_string()))?;
        if clients.len() >= MAX_CLIENTS {
            clients.retain(|_, client| Arc::strong_count(client) > 1);
        }
        let client = Arc::new(Client::new(&self.inner.world, identity, &address));
        clients.insert(place.clone(), client.clone());
        Ok(client)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn clients_of_former_workers_are_dropped() {
        let me = wire::Identity::new(wire::ClusterId(1), wire::NodeId(1), wire::Role::Worker);
        let peers = Peers::new(&World::real(), Some(me));
        let get = |number| peers.get(&WorkerAddress(format!("unix:/nowhere/{number}"))).unwrap();
        let in_use = get(0);
        (1..=MAX_CLIENTS).for_each(|number| drop(get(number)));
        assert_eq!(peers.inner.clients.lock().len(), 2);
        assert!(Arc::ptr_eq(&in_use, &get(0)));
    }
}
