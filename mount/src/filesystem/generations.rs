//! Detects in a read replica that a request names a file which no longer exists. A step of the replica
//! can give the inode number to another file at any moment, also while the old one is open.

use std::collections::BTreeMap;

use fuse::{Ino, Result};
use parking_lot::Mutex;

use super::MountedFs;
use crate::convert::ino_in;

/// The generation of the file that each handle was opened for. Empty except in a read replica.
#[derive(Default)]
pub(crate) struct HandleGenerations(Mutex<BTreeMap<u64, u64>>);

impl HandleGenerations {
    pub(super) fn insert(&self, handle: u64, generation: Option<u64>) {
        if let Some(generation) = generation {
            self.0.lock().insert(handle, generation);
        }
    }

    pub(super) fn get(&self, handle: u64) -> Option<u64> {
        self.0.lock().get(&handle).copied()
    }

    pub(super) fn remove(&self, handle: u64) {
        self.0.lock().remove(&handle);
    }
}

impl MountedFs {
    /// In a read replica, the generation under which the kernel knows `ino`.
    pub(super) fn known_generation(&self, ino: Ino) -> Option<u64> {
        self.fs.read().is_follower().then(|| self.lookups.generation(ino)).flatten()
    }

    /// Fails with `ESTALE` if `ino` no longer has the `expected` generation. A generation never
    /// returns, so a check after a request covers the whole request.
    pub(super) async fn check_generation(&self, ino: Ino, expected: Option<u64>) -> Result<()> {
        let Some(expected) = expected else { return Ok(()) };
        let current = self.fs().generation(ino_in(ino)).await;
        self.check_stale(
            current.and_then(|it| (it == expected).then_some(()).ok_or(fs::Error::Stale)),
        )
    }
}
