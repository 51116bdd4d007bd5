//! The MD5 of files that a mount has written, for the sync tools that ask for it with each run.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use crate::{error::Result, object::Object, reader::Reader, upload::Turns};

/// About 60 MiB.
const MAX_HASHES: usize = if cfg!(test) { 8 } else { 1 << 20 };

#[derive(Default)]
pub(crate) struct Hashes {
    /// By the version of the file.
    known: Mutex<BTreeMap<u128, u128>>,
    turns: Turns,
}

impl Hashes {
    /// Reads the object, unless this version of it was read before.
    pub(crate) async fn md5(&self, object: &Object) -> Result<u128> {
        let version = object.version.hash();
        let turn = self.turns.of(&object.content.etag);
        let _turn = turn.lock().await;
        if let Some(md5) = self.known.lock().get(&version) {
            return Ok(*md5);
        }
        let md5 = Reader::new(object, 0..object.size()).md5().await?;
        let mut known = self.known.lock();
        // The keys are hashes, so this evicts at random. Evicting the oldest would make a sync of
        // more files than fit miss them all.
        if known.len() >= MAX_HASHES {
            let next = known.range(version..).chain(&*known).next().map(|(key, _)| *key);
            next.and_then(|key| known.remove(&key));
        }
        known.insert(version, md5);
        Ok(md5)
    }
}
