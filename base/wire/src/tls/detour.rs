//! Finds another route to a server when calls on its path make no progress.
//!
//! The same probe is sent on all routes, and only their times are compared. An overloaded or dead
//! server is as slow on every route, so it causes no detour.
//!
//! Probes add load when there may be least room for it. So a process runs one comparison at a time,
//! and pays from its [`Budget`] for each that was slow and has found nothing better.

use std::{
    pin::pin,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use world::{Address, Backoff, Budget, World};

use super::{
    dial::Dialer,
    net,
    paths::{Path, Paths, Route},
    protocol::{ALPN_PROBE, PROBE_BYTES},
};
use crate::timing::{HEAD_START, PROBE_TIMEOUT, RETURN_HEAD_START, SUSPECT_AFTER};

/// For this long after a probe that has found no fault, a call is suspect only once it has taken
/// [`SLOW_FACTOR`] times as long as that probe.
const PROBE_LIFETIME: Duration = Duration::from_secs(30);
/// A better route may take this many times as long as the fastest one.
const SLOW_FACTOR: u32 = 4;
/// To end a detour, a better route may take only this much longer than the fastest one. Load slows
/// all probes, so a factor would accept a link that is still slow.
const RETURN_MARGIN: Duration = Duration::from_millis(250);
/// The relays that a comparison tries besides the current one, if no probe before it has reached
/// the server. Otherwise it tries one.
const RELAYS: usize = 4;
/// The route changes after it has lost this many comparisons in a row.
const LOSSES: u32 = 3;
/// The pauses between comparisons, unless the direct route is in use and has just lost. On a detour
/// they do not grow.
const PAUSES: Backoff = Backoff::new(Duration::from_secs(4), Duration::from_secs(16));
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
    let began = world.clock.now();
    loop {
        if let Ok(result) = world.until(world.clock.now() + SUSPECT_AFTER, &mut work).await {
            return result;
        }
        let (now, last) = (world.clock.now(), net::credentials(world));
        let (at, took) = last.map(|own| *own.paths().last_probe.lock()).unwrap_or_default();
        if now.since(began) >= took * SLOW_FACTOR || now.since(at) > PROBE_LIFETIME {
            suspect_path(world, address);
        }
    }
}

/// Has the path to `address` examined in the background.
pub(crate) fn suspect_path(world: &World, address: &Address) {
    let Some(dialer) = Dialer::new(world, address) else { return };
    let Some(path) = dialer.path() else { return };
    path.is_suspected.store(true, Relaxed);
    let Ok(examination) = path.examination.clone().try_lock_owned() else { return };
    world.spawn("path examination", async move {
        if let Some(paths) = dialer.paths() {
            Examination { dialer: &dialer, paths, path: &path, relays: 1, losses: 0 }.run().await;
        }
        drop(examination);
    });
}

/// Keeps a path on its best route, until that is the direct one and no call is slow.
struct Examination<'a> {
    dialer: &'a Dialer,
    paths: &'a Paths,
    path: &'a Path,
    /// The number of relays in the next comparison.
    relays: usize,
    /// The comparisons in a row that the current route has lost.
    losses: u32,
}

impl Examination<'_> {
    async fn run(mut self) {
        let (world, path) = (&self.dialer.world, self.path);
        let (mut pauses, mut idle_rounds) = (PAUSES, 0);
        while idle_rounds < MAX_IDLE_ROUNDS {
            self.take_turn().await;
            path.is_suspected.store(false, Relaxed);
            if path.route() != Route::Direct {
                pauses = PAUSES;
            }
            pauses.wait(world).await;
            if path.route() == Route::Direct && !path.is_suspected.load(Relaxed) {
                return;
            }
            idle_rounds =
                if path.is_used() || path.route() == Route::Direct { 0 } else { idle_rounds + 1 };
        }
        path.set_route(Route::Direct);
    }

    /// Compares the routes once, or until it is clear whether the direct one must be left.
    async fn take_turn(&mut self) {
        let (Dialer { world, address, .. }, path) = (self.dialer, self.path);
        let _turn = self.paths.turn.lock().await;
        world.clock.sleep(Budget::of(world).time_in_debt(world.clock.now())).await;
        loop {
            let current = path.route();
            let relays = self.relays;
            let best = self.compare(&current).await;
            if self.relays > relays {
                continue;
            }
            let best = best.unwrap_or(Route::Direct);
            self.losses = if best == current { 0 } else { self.losses + 1 };
            if self.losses == LOSSES {
                log_change(address, &best);
                path.set_route(best);
                self.losses = 0;
            }
            if self.losses == 0 || current != Route::Direct {
                return;
            }
            // A long poll cannot tell that its path has failed.
            self.paths.on_host_of(address).iter().for_each(|other| suspect_path(world, other));
        }
    }

    /// Returns the best route, if any works.
    async fn compare(&mut self, current: &Route) -> Option<Route> {
        let world = &self.dialer.world;
        let mut routes = vec![Route::Direct, Route::SmallPackets];
        let relays = self.paths.relays(self.path, self.relays, world.rng());
        for route in [current.clone()].into_iter().chain(relays.into_iter().map(Route::Relay)) {
            if !routes.contains(&route) {
                routes.push(route);
            }
        }
        let (began, sent) = (world.clock.now(), AtomicU64::new(0));
        let probe = |route| probe(self.dialer, route, &sent);
        let best = best_route(world, &routes, current, probe).await;
        let (now, sent) = (world.clock.now(), sent.load(Relaxed));
        self.relays = if best.is_some() || sent > 0 { 1 } else { RELAYS };
        if best.is_none_or(|best| best == current) && sent > 0 {
            let took = now.since(began);
            if *current == Route::Direct {
                *self.paths.last_probe.lock() = (now, took);
            }
            if took >= HEAD_START {
                Budget::of(world).charge(now, sent);
            }
        }
        best.cloned()
    }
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

/// Adds the bytes that it sends to `sent`.
async fn probe(dialer: &Dialer, route: &Route, sent: &AtomicU64) -> Option<()> {
    let mut tls = dialer.dial(route, ALPN_PROBE).await.ok()?.tls;
    sent.fetch_add(PROBE_BYTES as u64, Relaxed);
    let mut bytes = vec![0; PROBE_BYTES];
    tls.write_all(&bytes).await.ok()?;
    tls.flush().await.ok()?;
    tls.read_exact(&mut bytes).await.ok().map(drop)
}

#[cfg(test)]
mod tests;
