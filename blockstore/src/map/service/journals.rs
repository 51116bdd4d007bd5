//! Keeps a block server in the map while it holds a replica of a [quorum journal](crate::quorum).
//!
//! Backfill does not copy those replicas. Only the journals' headers say where they are, so the
//! process that hosts the map supplies the search.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use world::{Time, World};

use super::MapServer;
use crate::{
    bug::Bug,
    ids::{Incarnation, ServerId},
    map::{Map, api::MapError},
};

/// How long the result of a search is used. A server that is down or drained gets no new replica.
const RESULT_LIFETIME: Duration = Duration::from_secs(30);
/// The age at which a result is renewed, if it names a journal and if it names none.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
const REFRESH_INTERVAL: Duration = Duration::from_secs(10);
const NOT_SEARCHED: &str = "the search for its journal replicas has not ended yet";

type Search = Arc<dyn Fn(ServerId) -> BoxFuture<'static, Option<String>> + Send + Sync>;

/// The search, and its recent results. Locked after the map.
pub(super) struct JournalSearches {
    world: World,
    search: Mutex<Option<Search>>,
    results: Arc<Mutex<BTreeMap<(ServerId, Incarnation), SearchResult>>>,
}

struct SearchResult {
    risk: Option<String>,
    time: Time,
    /// The next search has started.
    is_searching: bool,
}

impl SearchResult {
    fn is_due(&self, now: Time) -> bool {
        let interval = if self.risk.is_some() { RETRY_INTERVAL } else { REFRESH_INTERVAL };
        !self.is_searching && now.since(self.time) >= interval
    }
}

impl MapServer {
    /// Delays the removal of a block server, and the replacement of its disk, until `search` returns
    /// `None` for it. Otherwise `search` returns a clause that says which journal needs the server.
    pub fn set_journal_search(
        &self,
        search: impl Fn(ServerId) -> BoxFuture<'static, Option<String>> + Send + Sync + 'static,
    ) {
        *self.journals.search.lock() = Some(Arc::new(search));
    }
}

impl JournalSearches {
    pub(super) fn new(world: &World) -> Self {
        Self { world: world.clone(), search: Mutex::default(), results: Arc::default() }
    }

    /// Why a journal may need the disk of `server`, which is down or drained. The search runs in the
    /// background, because it can outlast a request. The caller must repeat the call.
    pub(super) fn risk(&self, map: &Map, server: ServerId) -> Option<String> {
        let incarnation = map.servers.get(&server).map(|row| row.incarnation);
        let key = (server, incarnation.filter(|incarnation| incarnation.0 > 0)?);
        let search = self.search.lock().clone();
        let search = search.filter(|_| !Bug::RemoveJournalReplica.is_enabled())?;
        let results = Arc::clone(&self.results);
        let now = self.world.clock.now();
        let risk = {
            let mut results = results.lock();
            results.retain(|_, it| it.is_searching || now.since(it.time) < RESULT_LIFETIME);
            let risk = match results.get(&key) {
                Some(result) if !result.is_due(now) => return result.risk.clone(),
                Some(result) => result.risk.clone(),
                None => Some(NOT_SEARCHED.to_owned()),
            };
            results.insert(key, SearchResult { risk: risk.clone(), time: now, is_searching: true });
            risk
        };
        let clock = Arc::clone(&self.world.clock);
        self.world.spawn("journal search", async move {
            let risk = search(server).await;
            results
                .lock()
                .insert(key, SearchResult { risk, time: clock.now(), is_searching: false });
        });
        risk
    }

    /// Delays a removal that the map would accept while a journal needs the server.
    pub(super) fn check_removal(&self, map: &Map, server: ServerId) -> Result<(), MapError> {
        map.check_removable(server)?;
        let Some(risk) = self.risk(map, server) else { return Ok(()) };
        Err(MapError::NotYet(format!(
            "block server {server} cannot be removed now, because {risk}"
        )))
    }

    pub(super) fn is_enabled(&self) -> bool {
        self.search.lock().is_some()
    }
}
