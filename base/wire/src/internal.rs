//! Items for Plumeria's own crates. They are no part of the API.

use std::time::Duration;

use world::{Address, Time, World};

pub use crate::auth::denial::is_revocation;
pub use crate::http::{HttpOptions, serve_http};
pub use crate::tls::explain::may_be_clock;
use crate::{
    Error,
    bulk::{Client, Limit, Message},
    tls::{self, Route},
};

/// As [`Client::call`] or [`Client::call_checksummed`]. The time in which the connection moves bytes,
/// or answers earlier calls, does not count towards `deadline`.
///
/// # Errors
/// As for [`Client::call`].
pub async fn call_patiently(
    client: &Client,
    request: Message,
    deadline: Time,
    is_checksummed: bool,
) -> Result<Message, Error> {
    client.send(request, (deadline, Limit::IdleTime), is_checksummed).await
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
    let routes = tls::credentials(world).into_iter().flat_map(|own| own.paths().routes());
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
    if let Some(own) = tls::credentials(world) {
        own.paths().is_listed.get_or_init(|| Box::new(is_server));
    }
}

/// The pause before a call that has failed for `elapsed` tries all coordinators again. It grows, so
/// that many waiting clients leave the coordinators the time for an election.
#[must_use]
pub fn pause_between_rounds(elapsed: Duration) -> Duration {
    (elapsed / 8).clamp(Duration::from_millis(25), Duration::from_millis(500))
}
