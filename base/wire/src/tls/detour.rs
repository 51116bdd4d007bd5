//! Finds another route to a server when calls on its path make no progress.
//!
//! The same probe is sent on all routes, and only their times are compared. An overloaded or dead
//! server is as slow on every route, so it causes no detour.

use std::{pin::pin, time::Duration};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use world::{Address, World};

use super::{
    dial::Dialer,
    paths::{Path, Paths, Route},
    protocol::{ALPN_PROBE, PROBE_BYTES},
};
use crate::error::Error;

/// A path is examined when a call or a connection attempt has taken this long.
const SUSPECT_AFTER: Duration = Duration::from_millis(500);
/// A detour is probed only if the direct probe has taken this long.
const HEAD_START: Duration = Duration::from_millis(250);
/// The same while a detour is in use. The direct link is then idle, so it seems faster than it was.
const RETURN_HEAD_START: Duration = Duration::from_millis(25);
const PROBE_TIMEOUT: Duration = Duration::from_secs(4);
/// A better route may take this many times as long as the fastest one.
const SLOW_FACTOR: u32 = 4;
/// To end a detour, a better route may take only this much longer than the fastest one. Load slows
/// all probes, so a factor would accept a link that is still slow.
const RETURN_MARGIN: Duration = Duration::from_millis(250);
/// The relays that are tried in one comparison, besides the current one.
const RELAYS: usize = 4;
/// The route changes after it has lost this many comparisons in a row.
const LOSSES: u32 = 3;
/// The pause between comparisons, unless the direct route is in use and has just lost.
const INTERVAL: Duration = Duration::from_secs(3);
/// A detour is forgotten after this many comparisons without a connection.
const MAX_IDLE_ROUNDS: u32 = 20;

/// Awaits `work`, which waits for the server at `address`, and has the path examined if that lasts.
pub(crate) async fn suspect_if_slow<F: Future>(
    world: &World,
    address: &Address,
    work: F,
) -> F::Output {
    let mut work = pin!(work);
    if address.is_local() {
        return work.await;
    }
    loop {
        match world.until(world.clock.now() + SUSPECT_AFTER, &mut work).await {
            Ok(result) => return result,
            Err(_) => suspect_path(world, address),
        }
    }
}

/// Examines the path to `address` in the background, unless that has just been done.
pub(crate) fn suspect_path(world: &World, address: &Address) {
    let Some(dialer) = Dialer::new(world, address) else { return };
    let Some(path) = dialer.path() else { return };
    let Ok(turn) = path.examination.clone().try_lock_owned() else { return };
    world.spawn("path examination", async move {
        if let Some(paths) = dialer.paths() {
            examine(&dialer, paths, &path).await;
        }
        drop(turn);
    });
}

/// Keeps `path` on its best route, until that is the direct one.
async fn examine(dialer: &Dialer, paths: &Paths, path: &Path) {
    let Dialer { world, address, .. } = dialer;
    let (mut losses, mut idle_rounds) = (0, 0);
    while idle_rounds < MAX_IDLE_ROUNDS {
        let current = path.route();
        let mut routes = vec![Route::Direct, Route::SmallPackets];
        let relays = paths.relays(path, RELAYS, world.rng()).into_iter().map(Route::Relay);
        for route in [current.clone()].into_iter().chain(relays) {
            if !routes.contains(&route) {
                routes.push(route);
            }
        }
        let best = best_route(world, &routes, &current, |route| probe(dialer, route)).await;
        let best = best.unwrap_or(&Route::Direct);
        losses = if *best == current { 0 } else { losses + 1 };
        if losses == LOSSES {
            log_change(address, best);
            path.set_route(best.clone());
            losses = 0;
        } else if losses > 0 && current == Route::Direct {
            // A long poll cannot tell that its path has failed.
            paths.on_host_of(address).iter().for_each(|other| suspect_path(world, other));
            continue;
        }
        world.clock.sleep(INTERVAL).await;
        if path.route() == Route::Direct {
            return;
        }
        idle_rounds = if path.is_used() { 0 } else { idle_rounds + 1 };
    }
    path.set_route(Route::Direct);
}

fn log_change(server: &Address, route: &Route) {
    if *route == Route::Direct {
        tracing::info!(%server, "connecting to the server directly again");
    } else {
        tracing::warn!(%server, "the direct path to the server has failed; connecting {route}");
    }
}

/// The first of `routes` that is not much slower than the fastest one.
async fn best_route<'a, F: Future<Output = Option<()>>>(
    world: &World,
    routes: &'a [Route],
    current: &Route,
    probe: impl Fn(&'a Route) -> F,
) -> Option<&'a Route> {
    let clock = &world.clock;
    let head_start = if *current == Route::Direct { HEAD_START } else { RETURN_HEAD_START };
    let detours_start = clock.now() + head_start;
    let mut probes = FuturesUnordered::new();
    for (rank, route) in routes.iter().enumerate() {
        let probe = probe(route);
        probes.push(async move {
            if rank > 0 {
                clock.sleep_until(detours_start).await;
            }
            let start = clock.now();
            probe.await.map(|()| (rank, clock.now().since(start)))
        });
    }
    let mut deadline = clock.now() + PROBE_TIMEOUT;
    let (mut best, mut fastest) = (None, None);
    while best != Some(0)
        && let Ok(Some(passed)) = world.until(deadline, probes.next()).await
    {
        let Some((rank, took)) = passed else { continue };
        if fastest.is_none() {
            deadline = detours_start + clock.now().since(detours_start) * SLOW_FACTOR;
        }
        let lag = took.saturating_sub(*fastest.get_or_insert(took));
        let ends_detour = routes[rank + 1..].contains(current);
        if !ends_detour || lag <= RETURN_MARGIN {
            best = best.into_iter().chain([rank]).min();
        }
    }
    best.map(|rank| &routes[rank])
}

async fn probe(dialer: &Dialer, route: &Route) -> Option<()> {
    let mut tls = match dialer.dial(route, ALPN_PROBE).await {
        Ok(handshake) => handshake.tls,
        // The server has answered. Releases up to 0.3.0 refuse all probes.
        Err(Error::Refused { .. }) => return Some(()),
        Err(_) => return None,
    };
    let mut bytes = vec![0; PROBE_BYTES];
    tls.write_all(&bytes).await.ok()?;
    tls.flush().await.ok()?;
    tls.read_exact(&mut bytes).await.ok().map(drop)
}

#[cfg(test)]
mod tests;
