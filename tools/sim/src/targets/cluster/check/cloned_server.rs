//! B10: a clone of a running block server does not take its place.

use std::time::Duration;

use blockstore::{
    ids::ServerId,
    map::MapClient,
    protocol::link::{LinkError, MapLink as _, Registration, RestartState},
    store::Store as _,
};
use world::World;

use crate::targets::blocks::cluster::{LEASE, Running, server_address};
use blockstore::protocol::{identity::Claim, link::Call};

/// The invariant's name in reports.
pub(in crate::targets::cluster) const NAME: &str = "B10 a clone of a running server is refused";

const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The registration of a copy of server `id` that was taken while it ran. It has the same address.
pub(in crate::targets::cluster) fn registration(id: u64, original: &Running) -> Registration {
    Registration {
        server: ServerId(id),
        directory: original.engine.directory(),
        start: u128::MAX,
        address: server_address(id),
        past: RestartState::Lost,
        space: original.engine.usage().space,
    }
}

/// Repeats `registration` as a server does, and describes the violation unless the map refuses it.
pub(in crate::targets::cluster) async fn violation(
    world: World,
    map: MapClient,
    registration: Registration,
) -> Option<String> {
    let (server, deadline) = (registration.server, world.clock.now() + LEASE * 10);
    while world.clock.now() < deadline {
        let claim = Claim { directory: registration.directory, ..Claim::default() };
        let call = Call::Register(registration.clone());
        match map.checked(claim, call, world.clock.now() + LEASE).await {
            Ok(_) => return Some(format!("a clone of server {server} was admitted")),
            Err(LinkError::Unreachable(_)) => world.clock.sleep(RETRY_INTERVAL).await,
            Err(_) => return None,
        }
    }
    Some(format!("a clone of server {server} never received the reason for its refusal"))
}
