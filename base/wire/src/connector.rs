//! Paces the attempts to open one connection. Both transports run them one at a time, in a task that
//! outlives the call, so that no handshake is thrown away when a caller loses patience.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use world::{Address, Backoff, Stream, Time, World};

use crate::{
    auth::Principal,
    error::Error,
    identity::{ClusterId, Role},
    timing::{HANDSHAKE_TIMEOUT, MAX_PAUSE_AFTER_HANDSHAKE},
    tls,
};

/// The pauses after failed handshakes.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), MAX_PAUSE_AFTER_HANDSHAKE);

/// An open stream and, with TLS, the holder of the server's certificate.
pub(crate) type Connected = (Box<dyn Stream>, Option<Arc<Principal>>);

pub(crate) struct Connector {
    world: World,
    server: (Address, ClusterId, Role),
    /// The longest pause after an attempt that has opened no socket.
    max_pause_if_absent: Duration,
    backoff: Backoff,
    not_before: Time,
}

impl Connector {
    /// Connects to a server at that address, of that cluster and with that role.
    pub(crate) fn new(
        world: &World,
        server: (Address, ClusterId, Role),
        max_pause_if_absent: Duration,
    ) -> Self {
        let (world, not_before) = (world.clone(), Time::ZERO);
        Self { world, server, max_pause_if_absent, backoff: BACKOFF, not_before }
    }

    /// Makes one attempt, after the pause that earlier failures call for. `greet` is the part of the
    /// handshake that follows TLS.
    pub(crate) async fn connect<T, F: Future<Output = Result<T, Error>>>(
        &mut self,
        greet: impl FnOnce(Connected) -> F,
    ) -> Result<T, Error> {
        let (world, (address, cluster, role)) = (&self.world, &self.server);
        if world.clock.now() < self.not_before {
            world.clock.sleep_until(self.not_before).await;
        }
        let has_socket = AtomicBool::new(false);
        let attempt = async {
            greet(tls::connect(world, address, *cluster, *role, &has_socket).await?).await
        };
        // The server would not wait any longer either.
        let result = world.until(world.clock.now() + HANDSHAKE_TIMEOUT, attempt).await;
        let result =
            result.unwrap_or_else(|_| Err(Error::unreachable(address, "the handshake timed out")));
        let pause = self.backoff.next_pause(world.rng());
        let pause = match (&result, has_socket.load(Relaxed)) {
            (Ok(_), _) => {
                self.backoff = BACKOFF;
                Duration::ZERO
            }
            (Err(_), true) => pause,
            (Err(_), false) => pause.min(self.max_pause_if_absent),
        };
        self.not_before = world.clock.now() + pause;
        result
    }
}
