//! A cache of bounded size, in which concurrent misses of one key share one load.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use tokio::sync::OnceCell;

use crate::error::Result;

type Slot<V> = Arc<OnceCell<V>>;

/// Keeps two generations. When the new one is full, it replaces the old one.
pub(crate) struct Cache<K, V> {
    generations: Mutex<Generations<K, V>>,
    max_bytes: usize,
}

struct Generations<K, V> {
    new: BTreeMap<K, Slot<V>>,
    old: BTreeMap<K, Slot<V>>,
    new_bytes: usize,
}

impl<K: Ord + Copy, V: Clone> Cache<K, V> {
    pub(crate) const fn new(max_bytes: usize) -> Self {
        let generations = Generations { new: BTreeMap::new(), old: BTreeMap::new(), new_bytes: 0 };
        Self { generations: Mutex::new(generations), max_bytes }
    }

    /// `bytes` is the size of the value. An error is not cached.
    pub(crate) async fn get(
        &self,
        key: K,
        bytes: usize,
        load: impl Future<Output = Result<V>>,
    ) -> Result<V> {
        let slot = self.slot(key, bytes);
        slot.get_or_try_init(|| load).await.cloned()
    }

    fn slot(&self, key: K, bytes: usize) -> Slot<V> {
        let mut generations = self.generations.lock();
        if let Some(slot) = generations.new.get(&key) {
            return Arc::clone(slot);
        }
        let slot = generations.old.remove(&key).unwrap_or_default();
        if generations.new_bytes + bytes > self.max_bytes / 2 {
            generations.old = std::mem::take(&mut generations.new);
            generations.new_bytes = 0;
        }
        generations.new_bytes += bytes;
        generations.new.insert(key, Arc::clone(&slot));
        slot
    }
}
