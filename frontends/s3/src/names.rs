//! The entries of directories in key order.
//!
//! A directory is stored in hash order, so sorting it means reading all of it. The result is cached
//! for as long as the directory's attributes stay the same, and any change of an entry changes them.

use std::{collections::BTreeMap, sync::Arc};

use fs::{Attributes, DirEntry, InodeNo, Kind};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use world::World;

use crate::{
    error::Result,
    key::is_usable,
    node::{Node, is_same_version},
};

/// The memory of one window. A larger directory is read again for each window.
pub(crate) const MAX_WINDOW_BYTES: usize = 32 << 20;
/// The memory of all cached windows.
const MAX_CACHED_BYTES: usize = 128 << 20;
/// The large directories that are read at a time. Each needs the memory of up to two windows.
const MAX_CONCURRENT_SCANS: usize = 4;
/// A directory is large if one request returns this many entries.
const MIN_LARGE_ENTRIES: usize = 1000;
/// The memory of a name and of a window, apart from the text.
const NAME_OVERHEAD: usize = 40;
const WINDOW_OVERHEAD: usize = 512;

pub(crate) struct Name {
    /// The name, with a slash after that of a directory.
    pub(crate) key: Box<str>,
    pub(crate) ino: InodeNo,
}

impl Name {
    fn of(entry: &DirEntry) -> Option<Self> {
        let name = str::from_utf8(&entry.name).ok().filter(|name| is_usable(name))?;
        let key = match entry.kind {
            Kind::File => name.into(),
            Kind::Directory => format!("{name}/").into(),
            _ => return None,
        };
        Some(Self { key, ino: entry.ino })
    }

    fn bytes(&self) -> usize {
        self.key.len() + NAME_OVERHEAD
    }
}

/// The sorted entries of one version of a directory, from some key on.
pub(crate) struct Window {
    version: Attributes,
    from: Vec<u8>,
    names: Vec<Name>,
    bytes: usize,
    /// The last key, if the directory has more.
    until: Option<Box<str>>,
}

impl Window {
    /// Whether [`Self::first_from`] can answer for `key`.
    pub(crate) fn covers(&self, key: &[u8]) -> bool {
        self.from.as_slice() <= key && self.until.as_ref().is_none_or(|it| key <= it.as_bytes())
    }

    /// The first entry that is not before `key`.
    pub(crate) fn first_from(&self, key: &[u8]) -> Option<&Name> {
        self.names.get(self.names.partition_point(|name| name.key.as_bytes() < key))
    }

    fn add(&mut self, entries: &[DirEntry]) {
        for name in entries.iter().filter_map(Name::of) {
            if self.covers(name.key.as_bytes()) {
                self.bytes += name.bytes();
                self.names.push(name);
            }
        }
    }

    /// Sorts the names, and drops the last ones until the rest fits in `max_bytes`.
    fn sorted(mut self, max_bytes: usize) -> Self {
        self.names.sort_unstable_by(|a, b| a.key.cmp(&b.key));
        while self.bytes > max_bytes && self.names.len() > 1 {
            self.bytes -= self.names.pop().map_or(0, |name| name.bytes());
            self.until = self.names.last().map(|name| name.key.clone());
        }
        self.names.shrink_to_fit();
        self
    }

    const fn cached_bytes(&self) -> usize {
        self.bytes + self.from.len() + WINDOW_OVERHEAD
    }
}

/// The newest window of each directory. The least recently used one is evicted first.
#[derive(Default)]
struct Windows {
    by_directory: BTreeMap<InodeNo, (u64, Arc<Window>)>,
    by_use: BTreeMap<u64, InodeNo>,
    uses: u64,
    bytes: usize,
}

impl Windows {
    fn remove(&mut self, directory: InodeNo) {
        if let Some((used, window)) = self.by_directory.remove(&directory) {
            self.by_use.remove(&used);
            self.bytes -= window.cached_bytes();
        }
    }

    fn insert(&mut self, window: &Arc<Window>) {
        let directory = window.version.ino;
        self.remove(directory);
        self.uses += 1;
        self.bytes += window.cached_bytes();
        self.by_use.insert(self.uses, directory);
        self.by_directory.insert(directory, (self.uses, Arc::clone(window)));
        while self.bytes > MAX_CACHED_BYTES
            && let Some((_, oldest)) = self.by_use.pop_first()
        {
            self.remove(oldest);
        }
    }

    fn get(&mut self, version: &Attributes, from: &[u8]) -> Option<Arc<Window>> {
        let window = Arc::clone(&self.by_directory.get(&version.ino)?.1);
        if !is_same_version(&window.version, version) || !window.covers(from) {
            return None;
        }
        self.insert(&window);
        Some(window)
    }
}

pub(crate) struct NameCache {
    world: World,
    max_window_bytes: usize,
    windows: Mutex<Windows>,
    scans: Semaphore,
}

impl NameCache {
    pub(crate) fn new(world: World, max_window_bytes: usize) -> Self {
        let scans = Semaphore::new(MAX_CONCURRENT_SCANS);
        Self { world, max_window_bytes, windows: Mutex::default(), scans }
    }

    /// A window that covers `from`, and is no older than the opening of `directory`.
    pub(crate) async fn window(&self, directory: &Node, from: &[u8]) -> Result<Arc<Window>> {
        let cached = self.windows.lock().get(&directory.attributes, from);
        if let Some(window) = cached {
            return Ok(window);
        }
        let window = Arc::new(self.scan(directory, from).await?);
        self.windows.lock().insert(&window);
        Ok(window)
    }

    /// The window gets the version from before the scan, so a concurrent change invalidates it.
    async fn scan(&self, directory: &Node, from: &[u8]) -> Result<Window> {
        let mut window = Window {
            version: directory.attributes,
            from: from.to_vec(),
            names: Vec::new(),
            bytes: 0,
            until: None,
        };
        let max_bytes = self.max_window_bytes;
        let mut permit = None;
        let mut cookie = 0;
        loop {
            let batch = directory.entries_from(&mut cookie, false).await?;
            if batch.is_empty() {
                break;
            }
            window.add(&batch);
            if window.bytes > 2 * max_bytes {
                window = self.world.blocking(move || window.sorted(max_bytes)).await;
            }
            if batch.len() >= MIN_LARGE_ENTRIES {
                if permit.is_none() {
                    permit = self.scans.acquire().await.ok();
                }
                // A cached directory is read without a single wait.
                tokio::task::yield_now().await;
            }
        }
        Ok(match permit {
            Some(_permit) => self.world.blocking(move || window.sorted(max_bytes)).await,
            None => window.sorted(max_bytes),
        })
    }
}
