//! Secret names under which a daemon without the right to open file handles reaches a file of its own
//! mount. The file's real name may be unknown, changed or gone.

use std::{collections::BTreeMap, sync::Arc};

use fuse::{Errno, Result, Route, WalkedInode};
use parking_lot::Mutex;
use world::World;

use super::Alias;
use crate::convert::ino_out;

const PREFIX: &str = ".plumeria-alias-";

#[derive(Clone, Default)]
pub(super) struct FileAliases(Arc<Mutex<BTreeMap<Vec<u8>, Option<Alias>>>>);

/// Removes an alias.
pub(super) struct AliasGuard(FileAliases, Vec<u8>);

impl FileAliases {
    pub(super) fn add(&self, world: &World, alias: Alias) -> (WalkedInode, AliasGuard) {
        let secret = u128::from(world.dice.next_u64()) << 64 | u128::from(world.dice.next_u64());
        let name = format!("{PREFIX}{secret:032x}");
        let guard = AliasGuard(self.clone(), name.clone().into_bytes());
        self.0.lock().insert(guard.1.clone(), Some(alias));
        let file = alias.file;
        let route = Some(Route::Alias(name));
        (WalkedInode { ino: ino_out(file.ino), generation: file.generation, route }, guard)
    }

    pub(super) fn take(&self, name: &[u8]) -> Option<Result<Alias>> {
        if !name.starts_with(PREFIX.as_bytes()) {
            return None;
        }
        Some(self.0.lock().get_mut(name)?.take().ok_or(Errno::INVAL))
    }
}

impl Drop for AliasGuard {
    fn drop(&mut self) {
        self.0.0.lock().remove(&self.1);
    }
}
