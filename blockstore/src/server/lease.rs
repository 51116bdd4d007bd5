//! A block server's right to serve: its incarnation, its lease, and whether it has stopped.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use parking_lot::Mutex;
use world::{Time, World};

use crate::{
    bug::Bug,
    ids::{Incarnation, ServerId},
    protocol::message::{Freshness, Refusal},
};

/// The incarnation of a server that has refused the map since its start.
pub(super) const UNREGISTERED: Incarnation = Incarnation(0);

/// The server's lease from the volume map.
pub(super) struct Lease {
    world: World,
    server: ServerId,
    incarnation: AtomicU64,
    state: Mutex<LeaseState>,
}

#[derive(Default)]
struct LeaseState {
    /// The end of the lease, on this server's clock.
    until: Time,
    /// Why the server stopped, if it did. A stopped server never serves again.
    stopped: Option<String>,
}

impl Lease {
    /// A lease that is [`UNREGISTERED`] and not valid.
    pub(super) fn new(world: &World, server: ServerId) -> Self {
        Self {
            world: world.clone(),
            server,
            incarnation: AtomicU64::new(UNREGISTERED.0),
            state: Mutex::default(),
        }
    }

    pub(super) fn incarnation(&self) -> Incarnation {
        Incarnation(self.incarnation.load(SeqCst))
    }

    pub(super) fn set_incarnation(&self, incarnation: Incarnation) {
        self.incarnation.store(incarnation.0, SeqCst);
    }

    pub(super) fn until(&self) -> Time {
        self.state.lock().until
    }

    /// Sets the end of the lease, even to an earlier time.
    pub(super) fn set_until(&self, until: Time) {
        self.state.lock().until = until;
    }

    /// Renews the lease; never shortens it.
    pub(super) fn extend(&self, until: Time) {
        let mut state = self.state.lock();
        state.until = state.until.max(until);
    }

    /// Marks the server as stopped. The first reason is kept.
    pub(super) fn stop(&self, reason: &str) {
        self.state.lock().stopped.get_or_insert_with(|| reason.to_owned());
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.state.lock().stopped.is_some()
    }

    /// Checks that the server has a valid lease and has not stopped.
    pub(super) fn check(&self) -> Result<(), Refusal> {
        self.check_fresh(Freshness::Strong)
    }

    /// Checks that the server's data is fresh enough for a read. A server with a lease has every
    /// complete write, so its data is at most as old as the end of its lease.
    pub(super) fn check_fresh(&self, freshness: Freshness) -> Result<(), Refusal> {
        let state = self.state.lock();
        if state.stopped.is_some() {
            return Err(Refusal::Stopped(self.server));
        }
        let now = self.world.clock.now();
        let fresh = match freshness {
            Freshness::Strong => now < state.until,
            Freshness::Bounded(age) => now < state.until + age,
            Freshness::Any => true,
        };
        if fresh || Bug::IgnoreLease.is_enabled() { Ok(()) } else { Err(Refusal::NotReady) }
    }
}
