//! The network decorator that carries a process's TLS settings to the transports.

use std::{
    any::Any,
    io,
    sync::{Arc, OnceLock},
};

use async_trait::async_trait;
use world::{Address, Budget, Listener, Net, Stream, World};

use super::Route;
use super::credentials::{Credentials, Mode};
use crate::pki::{Error, Fingerprint};

/// How a process authenticates itself and its peers.
#[derive(Clone)]
pub(super) enum Security {
    Node(Credentials),
    /// No certificate. Servers are verified against the CA with this fingerprint.
    Bootstrap(Fingerprint),
}

/// Passes sockets through unchanged. The transports run the handshake themselves, so that it
/// happens outside the accept loop and under the limits of [`crate::Acceptor`].
struct SecureNet {
    inner: Arc<dyn Net>,
    security: OnceLock<Security>,
}

#[async_trait]
#[deny(clippy::missing_trait_methods, reason = "the defaults suit only test doubles")]
impl Net for SecureNet {
    async fn listen(&self, address: &Address) -> io::Result<Box<dyn Listener>> {
        self.inner.listen(address).await
    }

    async fn connect(&self, address: &Address) -> io::Result<Box<dyn Stream>> {
        self.inner.connect(address).await
    }

    async fn connect_with_small_packets(&self, address: &Address) -> io::Result<Box<dyn Stream>> {
        self.inner.connect_with_small_packets(address).await
    }

    fn extension(&self) -> Option<&dyn Any> {
        Some(&self.security)
    }

    fn budget(&self) -> Option<&Budget> {
        self.inner.budget()
    }
}

fn decorate(world: &World, security: OnceLock<Security>) -> World {
    World { net: Arc::new(SecureNet { inner: world.net.clone(), security }), ..world.clone() }
}

fn slot(world: &World) -> Option<&OnceLock<Security>> {
    world.net.extension()?.downcast_ref()
}

/// Returns the settings for connections to or at `address`. A Unix socket has none.
pub(super) fn security(world: &World, address: &Address) -> Option<Security> {
    if matches!(address, Address::Unix(_)) {
        return None;
    }
    slot(world)?.get().cloned()
}

/// Returns a world whose gRPC and bulk connections use `credentials`.
#[must_use]
pub fn secure(world: &World, credentials: Credentials) -> World {
    decorate(world, Security::Node(credentials).into())
}

/// Returns a client's world that has no certificate and trusts only the CA with this fingerprint.
/// Such a client can call only the methods whose rule is [`Rule::Open`](crate::auth::Rule::Open).
#[must_use]
pub fn bootstrap(world: &World, ca: Fingerprint) -> World {
    decorate(world, Security::Bootstrap(ca).into())
}

/// Returns a world that is plain until [`install`] secures it and all its clones.
#[must_use]
pub fn deferred(world: &World) -> World {
    decorate(world, OnceLock::new())
}

/// Secures a world from [`deferred`]. Connections that are already open stay plain.
///
/// # Errors
/// If the world is not from [`deferred`] or is already secured.
pub fn install(world: &World, credentials: Credentials) -> Result<(), Error> {
    slot(world)
        .and_then(|slot| slot.set(Security::Node(credentials)).ok())
        .ok_or_else(|| Error::new("the network does not accept new TLS credentials"))
}

/// Returns the credentials of a secured world.
#[must_use]
pub fn credentials(world: &World) -> Option<Credentials> {
    match slot(world)?.get()? {
        Security::Node(credentials) => Some(credentials.clone()),
        Security::Bootstrap(_) => None,
    }
}

/// Returns whether the world's servers refuse plain TCP. Such servers may listen on any address.
#[must_use]
pub fn is_required(world: &World) -> bool {
    credentials(world).is_some_and(|credentials| credentials.mode() == Mode::Require)
}

/// How connections avoid a fault of the direct path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Detour {
    /// They use the same path with small packets.
    SmallPackets,
    /// Another server relays them.
    Relay,
}

/// The servers that this process reaches only by a detour.
#[must_use]
pub fn detours(world: &World) -> Vec<(Address, Detour)> {
    let routes = credentials(world).into_iter().flat_map(|own| own.paths().routes());
    let detours = routes.filter_map(|(address, route)| match route {
        Route::Direct => None,
        Route::SmallPackets => Some((address, Detour::SmallPackets)),
        Route::Relay(_) => Some((address, Detour::Relay)),
    });
    detours.collect()
}

/// Lets this process also relay to the addresses for which `is_server` holds. Only the first call
/// has an effect.
pub fn relay_to(world: &World, is_server: impl Fn(&Address) -> bool + Send + Sync + 'static) {
    if let Some(own) = credentials(world) {
        own.paths().is_listed.get_or_init(|| Box::new(is_server));
    }
}
