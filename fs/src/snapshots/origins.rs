//! The names by which files below `.snapshots` were last found. A file records neither its directory
//! nor its name, and the check of its present rights needs both.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::layout::geometry::InodeNo;

/// At least this many names are kept, and at most twice as many.
const MIN_KEPT: usize = 16 << 10;

/// An entry of a directory.
#[derive(Clone)]
pub(crate) struct Origin {
    pub(crate) directory: InodeNo,
    pub(crate) name: Bytes,
}

/// The origins that were used last.
#[derive(Default)]
pub(crate) struct Origins {
    recent: BTreeMap<InodeNo, Origin>,
    older: BTreeMap<InodeNo, Origin>,
}

impl Origins {
    pub(crate) fn record(&mut self, ino: InodeNo, directory: InodeNo, name: &[u8]) {
        if name == b"." || name == b".." {
            return;
        }
        if self.recent.len() >= MIN_KEPT {
            self.older = std::mem::take(&mut self.recent);
        }
        self.recent.insert(ino, Origin { directory, name: Bytes::copy_from_slice(name) });
    }

    pub(crate) fn get(&mut self, ino: InodeNo) -> Option<Origin> {
        if !self.recent.contains_key(&ino) {
            let Origin { directory, name } = self.older.remove(&ino)?;
            self.record(ino, directory, &name);
        }
        self.recent.get(&ino).cloned()
    }
}
