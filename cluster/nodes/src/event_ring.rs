//! Stores the cluster's history in the registry: the last events by their numbers, and some records.
//!
//! A writer creates the entry after the last one that it has read, and fails if that exists. So it has
//! seen every earlier event, and can tell whether an attempt with an unknown outcome has succeeded.

use lockservice::registry::{CreateOptions, NodeError, QueryKind};
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    catalog::{Catalog, MAX_READ_BATCH, Writer, path_of},
    error::Error,
};

const EVENTS: &str = "/cluster/events";
const STATE: &str = "/cluster/event-state";

/// The events of one cluster.
#[derive(Clone)]
pub struct EventRing(pub Catalog);

/// The end of the history.
#[derive(Default)]
pub struct Tail {
    /// The number of the newest event, or 0. It goes back only if the registry has lost its state.
    pub last: u64,
    /// The stored events with their numbers, oldest first.
    pub events: Vec<(u64, Vec<u8>)>,
}

/// A record beside the events.
#[derive(Clone, Copy)]
pub enum EventRecord {
    /// The problems that have not ended.
    Problems,
    /// How far notifications were sent.
    Notified,
    /// The quotas that are nearly used up.
    Quotas,
    /// What operators have acknowledged. Unlike the others, every node may read it.
    Acknowledged,
}

impl EventRecord {
    /// The parent and the name of its node.
    const fn place(self) -> (&'static str, &'static str) {
        match self {
            Self::Problems => (STATE, "problems"),
            Self::Notified => (STATE, "notified"),
            Self::Quotas => (STATE, "quotas"),
            Self::Acknowledged => ("/cluster", "acknowledged"),
        }
    }
}

impl EventRing {
    /// The number of events that are kept.
    pub const CAPACITY: usize = 4000;

    /// The newest `max` of the events after the number `seen`.
    ///
    /// # Errors
    /// If the registry is unreachable or refuses.
    #[world::compile_once]
    pub async fn after(&self, seen: u64, max: usize) -> Result<Tail, Error> {
        let path = |number: &u64| path_of(EVENTS, &number.to_string());
        let around = [path(&seen)?, path(&seen.saturating_add(1))?];
        if let [Some(_), None] = self.0.read(&around, QueryKind::Stat).await?[..] {
            return Ok(Tail { last: seen, events: Vec::new() });
        }
        let names = self.0.children(EVENTS).await?;
        let mut numbers: Vec<u64> = names.iter().filter_map(|name| name.parse().ok()).collect();
        numbers.sort_unstable();
        let mut tail = Tail { last: numbers.last().copied().unwrap_or(0), events: Vec::new() };
        numbers.retain(|number| *number > seen);
        for batch in numbers[numbers.len().saturating_sub(max)..].chunks(MAX_READ_BATCH) {
            let paths = batch.iter().map(path).collect::<Result<Vec<_>, _>>()?;
            let found = batch.iter().zip(self.0.read(&paths, QueryKind::Data).await?);
            tail.events
                .extend(found.filter_map(|(number, node)| Some((*number, node?.data.into()))));
        }
        Ok(tail)
    }

    /// Reads a record. One that cannot be decoded counts as absent.
    ///
    /// # Errors
    /// If the registry is unreachable or refuses.
    pub async fn record<T: DeserializeOwned>(
        &self,
        record: EventRecord,
    ) -> Result<Option<T>, Error> {
        let (parent, name) = record.place();
        let found = self.0.read(&[path_of(parent, name)?], QueryKind::Data).await?;
        Ok(found.into_iter().flatten().find_map(|node| serde_json::from_slice(&node.data).ok()))
    }

    /// Opens a session for changes.
    ///
    /// # Errors
    /// If the registry is unreachable or refuses.
    #[world::compile_once]
    pub async fn writer(&self) -> Result<EventWriter, Error> {
        self.0.writer().await.map(EventWriter)
    }
}

/// A session that changes the history.
pub struct EventWriter(Writer);

impl EventWriter {
    /// Stores an event in place of the oldest. Returns `false` if `number` is taken.
    ///
    /// # Errors
    /// If the registry is unreachable or refuses. The event may be stored all the same.
    #[world::compile_once]
    pub async fn append(&self, number: u64, event: Vec<u8>) -> Result<bool, Error> {
        if let Some(oldest @ 1..) = number.checked_sub(EventRing::CAPACITY as u64) {
            self.0.delete(EVENTS, &oldest.to_string()).await?;
        }
        let (registry, path) = (self.0.clerk.registry(), path_of(EVENTS, &number.to_string())?);
        if let Some(parent) = path.parent().filter(|_| number == 1) {
            registry.ensure(&parent).await?;
        }
        match registry.create(&path, event, CreateOptions::default()).await {
            Ok(_) => Ok(true),
            Err(lockservice::Error::Node { why: NodeError::Exists, .. }) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Atomically replaces a record with the result of `change`, and returns that.
    ///
    /// # Errors
    /// If the registry is unreachable or refuses.
    pub async fn update<T: Serialize + DeserializeOwned + Send>(
        &self,
        record: EventRecord,
        change: impl Fn(Option<T>) -> T + Send + Sync,
    ) -> Result<T, Error> {
        let invalid = |error: serde_json::Error| Error::Invalid(error.to_string());
        let change = |old: Option<serde_json::Value>| {
            serde_json::to_value(change(old.and_then(|it| serde_json::from_value(it).ok())))
                .map_err(invalid)
        };
        let (parent, name) = record.place();
        serde_json::from_value(self.0.update(parent, name, change).await?).map_err(invalid)
    }

    /// Closes the session.
    pub async fn close(self) {
        self.0.close().await;
    }
}
