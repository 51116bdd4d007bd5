//! The world and the waits of a test, in virtual or in real time.

use std::{
    sync::{Arc, LazyLock},
    time::Duration,
};

use futures_util::future::{BoxFuture, LocalBoxFuture};

use crate::{
    Elapsed, Time, World,
    testing::{
        net::MemoryNet,
        rng::SeededRng,
        simulate::{self, CURRENT, Settings},
    },
};

/// How long a test waits for something that must happen.
pub const DEADLINE: Duration = Duration::from_secs(120);

/// Where virtual time starts: a thousand seconds after boot.
const UPTIME: Time = Time(1_000_000_000_000);
/// Lets timers fire while tasks keep each other busy, so that a fault can interrupt a load.
const POLL_COST: Duration = Duration::from_micros(10);
const CONDITION_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Runs the body of a `virtual_time` test.
pub fn run_in_virtual_time(blocks_on_threads: bool, test: LocalBoxFuture<'_, ()>) {
    let net = Arc::new(MemoryNet::default());
    let settings = Settings { poll_cost: POLL_COST, blocks_on_threads, net: Some(net) };
    simulate::run(UPTIME, settings, test);
}

/// The virtual world if this thread runs one, and otherwise the real one. Both have seeded random
/// numbers.
#[must_use]
pub fn test_world() -> World {
    static RNG: LazyLock<Arc<SeededRng>> =
        LazyLock::new(|| Arc::new(SeededRng::from_environment()));
    let real = || World { dice: Arc::<SeededRng>::clone(&RNG), ..World::real() };
    CURRENT.with_borrow(Clone::clone).unwrap_or_else(real)
}

/// Gives `world` the random numbers of `seed`, whatever the environment says.
#[must_use]
pub fn seeded(world: World, seed: u64) -> World {
    World { dice: Arc::new(SeededRng::new(seed)), ..world }
}

/// Sleeps on the clock of [`test_world`].
pub fn sleep(duration: Duration) -> BoxFuture<'static, ()> {
    test_world().clock.sleep(duration)
}

/// Runs `future` for at most `limit` on the clock of [`test_world`].
///
/// # Errors
/// [`Elapsed`] if the limit passes first.
pub async fn timeout<F: Future>(limit: Duration, future: F) -> Result<F::Output, Elapsed> {
    let world = test_world();
    world.until(world.clock.now() + limit, future).await
}

/// Waits until `condition` holds.
///
/// # Panics
/// After [`DEADLINE`], with `what` in the message.
pub async fn eventually(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let clock = test_world().clock;
    let deadline = clock.now() + DEADLINE;
    while !condition().await {
        assert!(clock.now() < deadline, "timed out waiting until {what}");
        clock.sleep(CONDITION_POLL_INTERVAL).await;
    }
}

/// As [`eventually`], for a thread outside a runtime.
#[track_caller]
#[expect(clippy::disallowed_methods, reason = "the caller has no world")]
pub fn block_until(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = std::time::Instant::now() + DEADLINE;
    while !condition() {
        assert!(std::time::Instant::now() < deadline, "timed out waiting until {what}");
        std::thread::sleep(CONDITION_POLL_INTERVAL);
    }
}
