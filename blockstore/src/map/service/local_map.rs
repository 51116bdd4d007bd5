//! This coordinator's replica of the map, with its index and the polls that wait for its changes.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use world::Time;

use super::{MAP_ID_VERSION, polls::Polls, row_index::RowIndex};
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

    /// The reason why `feature` cannot be used yet, if a coordinator still runs version 4.
    pub(super) fn needs_upgrade(&self, feature: &str) -> Option<String> {
        (self.log.version() < MAP_ID_VERSION)
            .then(|| format!("{feature} needs all coordinators to be upgraded and running"))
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

    /// Refuses a block server of version 4 once any volume has had a snapshot.
    pub(super) fn check_without_epochs(&self, server: ServerId) -> Result<(), MapError> {
        if !self.read(|map| map.catalog.is_in_use()) {
            return Ok(());
        }
        Err(MapError::Refused(format!(
            "the cluster uses snapshots, which block server {server} does not support; upgrade it"
        )))
    }
}
