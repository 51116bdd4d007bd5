//! Makes repeated work, such as the completion of an upload, wait for the attempt that still runs.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use tokio::sync::Mutex;

#[derive(Default)]
pub(crate) struct Turns(parking_lot::Mutex<BTreeMap<String, Weak<Mutex<()>>>>);

impl Turns {
    /// The mutex that the work on `id` holds.
    pub(crate) fn of(&self, id: &str) -> Arc<Mutex<()>> {
        let mut turns = self.0.lock();
        turns.retain(|_, turn| turn.strong_count() > 0);
        let turn = turns.get(id).and_then(Weak::upgrade).unwrap_or_default();
        turns.insert(id.to_owned(), Arc::downgrade(&turn));
        turn
    }
}
