//! The route by which this process reaches each server on another machine.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, OnceLock, atomic::AtomicBool},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::sync::watch;
use world::{Address, Rng, Time};

use crate::{identity::Role, shutdown::Shutdown};

/// At this number of paths, the unused ones are dropped. Servers that move leave them behind.
const MAX_PATHS: usize = 1 << 14;

/// A way to a server. Earlier variants are better.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    Direct,
    SmallPackets,
    /// Through the server at this address.
    Relay(Address),
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Direct => f.write_str("direct"),
            Self::SmallPackets => f.write_str("with small packets"),
            Self::Relay(relay) => write!(f, "through {relay}"),
        }
    }
}

/// The path to one server.
pub(super) struct Path {
    pub(super) address: Address,
    /// Held by the task that compares the routes, also in its pauses.
    pub(super) examination: Arc<tokio::sync::Mutex<()>>,
    /// Whether a call has been slow since the last comparison.
    pub(super) is_suspected: AtomicBool,
    state: Mutex<State>,
}

struct State {
    route: Route,
    /// Each connection on `route` has a receiver, and ends when this is dropped.
    connections: watch::Sender<Shutdown>,
    /// The role that the server's certificate has proved.
    role: Option<Role>,
}

impl Path {
    fn new(address: Address) -> Self {
        let connections = watch::Sender::new(Shutdown::No);
        let state = Mutex::new(State { route: Route::Direct, connections, role: None });
        Self { address, examination: Arc::default(), is_suspected: AtomicBool::new(false), state }
    }

    pub(super) fn route(&self) -> Route {
        self.state.lock().route.clone()
    }

    /// The route for a new connection, and a channel that closes when the route changes.
    pub(super) fn subscribe(&self) -> (Route, watch::Receiver<Shutdown>) {
        let state = self.state.lock();
        (state.route.clone(), state.connections.subscribe())
    }

    /// Changes the route, and closes the connections on the old one.
    pub(super) fn set_route(&self, route: Route) {
        let mut state = self.state.lock();
        (state.route, state.connections) = (route, watch::Sender::new(Shutdown::No));
    }

    /// Whether a connection is open or being opened.
    pub(super) fn is_used(&self) -> bool {
        self.state.lock().connections.receiver_count() > 0
    }

    pub(super) fn record_role(&self, role: Role) {
        self.state.lock().role = Some(role);
    }

    fn role(&self) -> Option<Role> {
        self.state.lock().role
    }
}

/// The paths of one process.
#[derive(Default)]
pub(crate) struct Paths {
    by_address: Mutex<BTreeMap<Address, Arc<Path>>>,
    /// Held during a comparison of routes. Concurrent ones would slow each other.
    pub(super) turn: tokio::sync::Mutex<()>,
    /// The end and the duration of the last comparison that has found no fault of a direct route.
    pub(super) last_probe: Mutex<(Time, Duration)>,
    /// Recognizes the servers that this process does not call itself.
    pub(crate) is_listed: OnceLock<Box<dyn Fn(&Address) -> bool + Send + Sync>>,
}

impl Paths {
    pub(super) fn to(&self, address: &Address) -> Arc<Path> {
        let mut paths = self.by_address.lock();
        if paths.len() >= MAX_PATHS {
            paths.retain(|_, path| path.is_used());
        }
        paths.entry(address.clone()).or_insert_with(|| Arc::new(Path::new(address.clone()))).clone()
    }

    pub(crate) fn routes(&self) -> Vec<(Address, Route)> {
        self.by_address.lock().values().map(|path| (path.address.clone(), path.route())).collect()
    }

    /// Whether this process knows of a server of its cluster at `address`.
    pub(super) fn is_server(&self, address: &Address) -> bool {
        let was_found =
            self.by_address.lock().get(address).is_some_and(|path| path.role().is_some());
        was_found || !address.is_local() && self.is_listed.get().is_some_and(|it| it(address))
    }

    /// The servers in use that have the same host as `address`.
    pub(super) fn on_host_of(&self, address: &Address) -> Vec<Address> {
        let (paths, host) = (self.by_address.lock(), address.host());
        let found = paths.values().filter(|path| path.is_used() && path.address.host() == host);
        found.map(|path| path.address.clone()).collect()
    }

    /// A random choice of servers that may be able to relay to `target`. Those of its own role come
    /// first, because a server relays only to those that it knows.
    pub(super) fn relays(&self, target: &Path, count: usize, rng: &dyn Rng) -> Vec<Address> {
        let (paths, host, role) = (self.by_address.lock(), target.address.host(), target.role());
        let can_relay = |path: &&Arc<Path>| {
            path.role().is_some() && path.route() == Route::Direct && path.address.host() != host
        };
        let mut relays: Vec<&Arc<Path>> = paths.values().filter(can_relay).collect();
        relays.sort_by_cached_key(|path| (!path.is_used(), path.role() != role, rng.next_u64()));
        relays.iter().take(count).map(|path| path.address.clone()).collect()
    }
}
