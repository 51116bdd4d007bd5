//! The long polls of block servers and clients. A change of the map wakes only the servers that it
//! concerns, and a command that changes no version, such as a space grant, wakes nobody.

use std::{
    collections::BTreeMap,
    pin::pin,
    sync::{Arc, Weak},
};

use futures_util::{StreamExt, stream::BoxStream};
use parking_lot::Mutex;
use tokio::sync::Notify;
use world::Time;

use super::MapServer;
use crate::{
    ids::{Incarnation, ServerId},
    map::MapError,
    protocol::link::{KnownVersions, MapUpdate},
};

/// The waiting polls. Locked last.
#[derive(Default)]
pub(super) struct Polls {
    state: Mutex<State>,
    clients: Notify,
}

#[derive(Default)]
struct State {
    servers: BTreeMap<ServerId, Arc<Notify>>,
    /// The versions that every server must learn, whether or not its chains changed.
    required: KnownVersions,
    /// The term of this node's leadership.
    term: Option<u64>,
}

impl Polls {
    pub(super) fn wake_server(&self, server: ServerId) {
        self.state.lock().servers.get(&server).iter().for_each(|poll| poll.notify_waiters());
    }

    pub(super) fn wake_clients(&self) {
        self.clients.notify_waiters();
    }

    /// Makes all servers learn version `map`.
    pub(super) fn broadcast(&self, map: u64) {
        self.require(KnownVersions { map, fences: 0 });
    }

    pub(super) fn require(&self, KnownVersions { map, fences }: KnownVersions) {
        let mut state = self.state.lock();
        let old = state.required;
        state.required = KnownVersions { map: old.map.max(map), fences: old.fences.max(fences) };
        if state.required != old {
            state.servers.values().for_each(|poll| poll.notify_waiters());
        }
    }

    /// Wakes all polls if the leadership has changed.
    pub(super) fn set_term(&self, term: Option<u64>) {
        let mut state = self.state.lock();
        if std::mem::replace(&mut state.term, term) != term {
            state.servers.values().for_each(|poll| poll.notify_waiters());
            self.clients.notify_waiters();
        }
    }
}

/// Wakes the polls after each event in `changes`, until the service is dropped.
pub(super) async fn run(service: Weak<MapServer>, mut changes: BoxStream<'static, ()>) {
    loop {
        let has_ended = changes.next().await.is_none();
        let Some(service) = service.upgrade() else { return };
        if has_ended {
            return service.map.polls.set_term(None);
        }
        service.map.wake_polls();
    }
}

impl MapServer {
    /// Waits for an update that concerns a server. Returns `None` at the deadline, or when the leader
    /// wants a heartbeat.
    pub(super) async fn wait_for_update(
        &self,
        server: ServerId,
        incarnation: Incarnation,
        known: KnownVersions,
        deadline: Time,
    ) -> Result<Option<MapUpdate>, MapError> {
        let poll = Arc::clone(self.map.polls.state.lock().servers.entry(server).or_default());
        self.map.wake_polls();
        loop {
            let woken = pin!(poll.notified());
            self.map.log.lead()?;
            self.map.check(server, incarnation)?;
            let update = self.map.with_index(|map, index| {
                let required = self.map.polls.state.lock().required;
                let is_behind = required.map.max(index.last_change(server)).max(1) > known.map
                    || required.fences > known.fences;
                is_behind.then(|| index.update_for(map, server, known))
            });
            if update.is_some()
                || self.leader.lock().leases.take_report_request(server)
                || self.world.until(deadline, woken).await.is_err()
            {
                return Ok(update);
            }
        }
    }

    /// Waits until the map is newer than version `known`. Returns `false` at the deadline.
    pub(super) async fn wait_for_version(
        &self,
        known: u64,
        deadline: Time,
    ) -> Result<bool, MapError> {
        self.check_leader_or_refuse(deadline).await?;
        self.map.wake_polls();
        loop {
            let woken = pin!(self.map.polls.clients.notified());
            self.map.log.lead()?;
            if self.map.read(|map| map.version > known) {
                return Ok(true);
            }
            if self.world.until(deadline, woken).await.is_err() {
                return Ok(false);
            }
        }
    }
}
