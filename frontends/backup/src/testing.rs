//! Repositories on storage that a test or the simulator supplies.

use std::{collections::BTreeMap, ops::Range, sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use world::World;

pub use crate::store::{Backend, Object};
use crate::{
    Key, Place, Repository,
    format::{config::VERSION, names::CONFIG},
    store::Store,
};

/// Storage in memory that never fails.
pub type MemoryStorage = parking_lot::Mutex<BTreeMap<String, Bytes>>;

/// Opens the repository on `backend` with a fixed key. Needs no `config`, and sends no request.
pub fn open(world: &World, backend: Arc<dyn Backend>, timeout: Duration) -> Repository {
    let (key, place) = (Key::new(b"the key of the tests"), Place::new("/memory", timeout));
    Repository::new(world, Store::new(world, backend, &place), key, VERSION, "00000000")
}

#[async_trait]
impl Backend for MemoryStorage {
    async fn put(&self, name: &str, bytes: Bytes) -> Result<(), String> {
        // A copy, because the buffer of a small pack has the capacity of a full one.
        let old = self.lock().insert(name.to_owned(), Bytes::copy_from_slice(&bytes));
        assert!(name == CONFIG || old.is_none_or(|old| old == bytes), "{name} was overwritten");
        Ok(())
    }

    async fn get(&self, name: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>, String> {
        let range = range.unwrap_or(0..u64::MAX);
        let part = |bytes: &Bytes| {
            let within = |offset: u64| offset.min(bytes.len() as u64) as usize;
            bytes.slice(within(range.start)..within(range.end))
        };
        Ok(self.lock().get(name).map(part))
    }

    async fn delete(&self, name: &str) -> Result<(), String> {
        self.lock().remove(name);
        Ok(())
    }

    fn list(&self, folder: &'static str) -> BoxStream<'static, Result<Object, String>> {
        let mut found = Vec::new();
        for (name, bytes) in self.lock().iter().filter(|(name, _)| name.starts_with(folder)) {
            found.push(Ok(Object { name: name.clone(), size: bytes.len() as u64 }));
        }
        stream::iter(found).boxed()
    }
}
