//! Limits the number of connections, so that peers without a key cannot displace those with one.
//!
//! A connection takes a slot with its first valid signature. Until then the [`wire::Acceptor`]
//! counts it as pending, and closes it after ten seconds or to accept a newer one. If no slot is free,
//! the connection that has been idle for longest gives up its own.

use std::{collections::BTreeMap, io, sync::Arc};

use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};
use wire::Handshake;
use world::{Address, Listener, Stream};

/// The slots of one server.
pub(super) struct Slots(Arc<Mutex<Table>>);

#[derive(Default)]
struct Table {
    free: usize,
    /// Counts the connections and the ends of requests.
    events: u64,
    /// By the number of the connection.
    holders: BTreeMap<u64, Holder>,
}

struct Holder {
    /// `None` during a request.
    idle_since: Option<u64>,
    displaced: Arc<Notify>,
}

impl Table {
    const fn next_event(&mut self) -> u64 {
        self.events += 1;
        self.events
    }

    fn displace_idle(&mut self) {
        let idle = self.holders.iter().filter_map(|(number, it)| Some((it.idle_since?, *number)));
        if let Some(holder) = idle.min().and_then(|(_, number)| self.holders.remove(&number)) {
            holder.displaced.notify_one();
            self.free += 1;
        }
    }
}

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
        let table = Table { free: count, ..Table::default() };
        (Self(Arc::new(Mutex::new(table))), Box::new(Limited { listener, limit }))
    }

    pub(super) fn admission(&self, handshake: Handshake) -> Admission {
        let number = self.0.lock().next_event();
        Admission { table: Arc::clone(&self.0), number, handshake, displaced: Arc::default() }
    }
}

/// The claim of one connection to a slot.
pub(super) struct Admission {
    table: Arc<Mutex<Table>>,
    number: u64,
    handshake: Handshake,
    displaced: Arc<Notify>,
}

/// Keeps a connection from counting as idle until it is dropped.
pub(super) struct Busy(Arc<Admission>);

impl Admission {
    /// Takes a slot, unless the connection has one. Returns `false` if all are busy.
    pub(super) fn admit(&self) -> bool {
        let mut table = self.table.lock();
        if table.holders.contains_key(&self.number) {
            return true;
        }
        if table.free == 0 {
            table.displace_idle();
        }
        let Some(free) = table.free.checked_sub(1) else { return false };
        table.free = free;
        let holder = Holder { idle_since: None, displaced: Arc::clone(&self.displaced) };
        table.holders.insert(self.number, holder);
        self.handshake.complete();
        true
    }

    pub(super) fn is_admitted(&self) -> bool {
        self.table.lock().holders.contains_key(&self.number)
    }

    pub(super) fn begin_request(self: &Arc<Self>) -> Busy {
        self.table.lock().holders.entry(self.number).and_modify(|it| it.idle_since = None);
        Busy(Arc::clone(self))
    }

    /// Completes once another connection has taken the slot.
    pub(super) async fn displaced(&self) {
        self.displaced.notified().await;
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        let mut table = self.0.table.lock();
        let now = table.next_event();
        table.holders.entry(self.0.number).and_modify(|it| it.idle_since = Some(now));
    }
}

impl Drop for Admission {
    fn drop(&mut self) {
        let mut table = self.table.lock();
        table.free += usize::from(table.holders.remove(&self.number).is_some());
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
