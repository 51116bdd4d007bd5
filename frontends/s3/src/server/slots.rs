//! Limits the number of connections, so that peers without a key cannot displace those with one.
//!
//! A connection takes a slot with its first valid signature. Until then the [`wire::Acceptor`]
//! counts it as pending, and closes it after ten seconds or to accept a newer one.

use std::{
    io,
    sync::{Arc, OnceLock},
};

use async_trait::async_trait;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use wire::Handshake;
use world::{Address, Listener, Stream};

/// The slots of one server.
pub(super) struct Slots(Arc<Semaphore>);

impl Slots {
    /// Creates `wanted` slots, or as many as the process has descriptors for.
    pub(super) fn limit(listener: Box<dyn Listener>, wanted: usize) -> (Self, Box<dyn Listener>) {
        // The acceptor closes an established connection only while less than a quarter of its limit
        // is pending, which cannot happen if the slots are three quarters of it.
        let possible = (listener.connection_limit() / 4 * 3).clamp(1, Semaphore::MAX_PERMITS);
        if possible < wanted {
            tracing::warn!(
                connections = possible,
                "S3 gateway serves fewer connections than configured: raise the limit on open files"
            );
        }
        let count = wanted.min(possible);
        let limit = count.div_ceil(3) * 4;
        (Self(Arc::new(Semaphore::new(count))), Box::new(Limited { listener, limit }))
    }

    pub(super) fn admission(&self, handshake: Handshake) -> Admission {
        Admission { slots: Arc::clone(&self.0), handshake, slot: OnceLock::new() }
    }
}

/// The claim of one connection to a slot.
pub(super) struct Admission {
    slots: Arc<Semaphore>,
    handshake: Handshake,
    slot: OnceLock<OwnedSemaphorePermit>,
}

impl Admission {
    /// Takes a slot, unless the connection has one. Returns `false` if none is free.
    pub(super) fn admit(&self) -> bool {
        if !self.is_admitted()
            && let Ok(slot) = Arc::clone(&self.slots).try_acquire_owned()
        {
            drop(self.slot.set(slot));
            self.handshake.complete();
        }
        self.is_admitted()
    }

    pub(super) fn is_admitted(&self) -> bool {
        self.slot.get().is_some()
    }
}

struct Limited {
    listener: Box<dyn Listener>,
    limit: usize,
}

#[async_trait]
impl Listener for Limited {
    async fn accept(&self) -> io::Result<Box<dyn Stream>> {
        self.listener.accept().await
    }

    fn address(&self) -> Address {
        self.listener.address()
    }

    fn connection_limit(&self) -> usize {
        self.limit
    }
}
