//! This coordinator's replica of the map, with its index and the polls that wait for its changes.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use world::Time;

use super::{polls::Polls, row_index::RowIndex};
use crate::{
    ids::{Incarnation, ServerId},
    map::{Log, Map, MapError},
    protocol::link::KnownVersions,
};

pub(super) struct LocalMap {
    pub(super) log: Arc<dyn Log>,
    /// Locked after the map.
    index: Mutex<RowIndex>,
    pub(super) polls: Polls,
}

/// What one decision of the leader rests on. The map is locked meanwhile.
#[derive(Clone, Copy)]
pub(super) struct View<'a> {
    pub(super) map: &'a Map,
    pub(super) index: &'a RowIndex,
    pub(super) polls: &'a Polls,
    pub(super) now: Time,
    /// The length of a lease.
    pub(super) lease: Duration,
    /// When this leadership began.
    pub(super) since: Time,
}

impl LocalMap {
    pub(super) fn new(log: Arc<dyn Log>) -> Self {
        Self { log, index: Mutex::default(), polls: Polls::default() }
    }

    pub(super) fn read<R>(&self, read: impl FnOnce(&Map) -> R) -> R {
        let (mut read, mut result) = (Some(read), None);
        self.log.look(&mut |map| {
            if let Some(read) = read.take() {
                result = Some(read(map));
            }
        });
        result.expect("`Log::look` calls its closure once")
    }

    pub(super) fn check(&self, server: ServerId, incarnation: Incarnation) -> Result<(), MapError> {
        self.read(|map| map.check_incarnation(server, incarnation))
    }

    pub(super) fn active_servers(&self) -> Vec<(ServerId, Incarnation)> {
        self.read(Map::active_servers)
    }

    /// Calls `read` with the map and its current index. Wakes the polls that new changes concern.
    pub(super) fn with_index<R>(&self, read: impl FnOnce(&Map, &RowIndex) -> R) -> R {
        self.read(|map| {
            let mut index = self.index.lock();
            if let Some(servers) = index.refresh(map) {
                servers.into_iter().for_each(|server| self.polls.wake_server(server));
                self.polls.wake_clients();
            }
            self.polls
                .require(KnownVersions { map: map.catalog.changed, fences: map.fences.version });
            read(map, &index)
        })
    }

    pub(super) fn wake_polls(&self) {
        let term = self.log.lead().ok();
        self.polls.set_term(term);
        if term.is_some() {
            self.with_index(|_, _| ());
        }
    }
}
