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

/// The memory of one range. A larger directory is read again for each range.
pub(crate) const MAX_RANGE_BYTES: usize = 32 << 20;
/// The memory of all cached ranges.
const MAX_CACHED_BYTES: usize = 128 << 20;
/// The large directories that are read at a time. Each needs the memory of up to two ranges.
const MAX_CONCURRENT_SCANS: usize = 4;
/// A directory is large if one request returns this many entries.
const MIN_LARGE_ENTRIES: usize = 1000;
/// The memory of a name and of a range, apart from the text.
const NAME_OVERHEAD: usize = 40;
const RANGE_OVERHEAD: usize = 512;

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
pub(crate) struct NameRange {
    version: Attributes,
    from: Vec<u8>,
    names: Vec<Name>,
    bytes: usize,
    /// The last key, if the directory has more.
    until: Option<Box<str>>,
}

impl NameRange {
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
        self.bytes + self.from.len() + RANGE_OVERHEAD
    }
}

/// The newest range of each directory. The least recently used one is evicted first.
#[derive(Default)]
struct NameRanges {
    by_directory: BTreeMap<InodeNo, (u64, Arc<NameRange>)>,
    by_use: BTreeMap<u64, InodeNo>,
    uses: u64,
    bytes: usize,
}

impl NameRanges {
    fn remove(&mut self, directory: InodeNo) {
        if let Some((used, range)) = self.by_directory.remove(&directory) {
            self.by_use.remove(&used);
            self.bytes -= range.cached_bytes();
        }
    }

    fn insert(&mut self, range: &Arc<NameRange>) {
        let directory = range.version.ino;
        self.remove(directory);
        self.uses += 1;
        self.bytes += range.cached_bytes();
        self.by_use.insert(self.uses, directory);
        self.by_directory.insert(directory, (self.uses, Arc::clone(range)));
        while self.bytes > MAX_CACHED_BYTES
            && let Some((_, oldest)) = self.by_use.pop_first()
        {
            self.remove(oldest);
        }
    }

    fn get(&mut self, version: &Attributes, from: &[u8]) -> Option<Arc<NameRange>> {
        let range = Arc::clone(&self.by_directory.get(&version.ino)?.1);
        if !is_same_version(&range.version, version) || !range.covers(from) {
            return None;
        }
        self.insert(&range);
        Some(range)
    }
}

pub(crate) struct NameCache {
    world: World,
    max_range_bytes: usize,
    ranges: Mutex<NameRanges>,
    scans: Semaphore,
}

impl NameCache {
    pub(crate) fn new(world: World, max_range_bytes: usize) -> Self {
        let scans = Semaphore::new(MAX_CONCURRENT_SCANS);
        Self { world, max_range_bytes, ranges: Mutex::default(), scans }
    }

    /// A range that covers `from`, and is no older than the opening of `directory`.
    pub(crate) async fn range(&self, directory: &Node, from: &[u8]) -> Result<Arc<NameRange>> {
        let cached = self.ranges.lock().get(&directory.attributes, from);
        if let Some(range) = cached {
            return Ok(range);
        }
        let range = Arc::new(self.scan(directory, from).await?);
        self.ranges.lock().insert(&range);
        Ok(range)
    }

    /// The range gets the version from before the scan, so a concurrent change invalidates it.
    async fn scan(&self, directory: &Node, from: &[u8]) -> Result<NameRange> {
        let mut range = NameRange {
            version: directory.attributes,
            from: from.to_vec(),
            names: Vec::new(),
            bytes: 0,
            until: None,
        };
        let max_bytes = self.max_range_bytes;
        let mut permit = None;
        let mut cookie = 0;
        loop {
            let batch = directory.entries_from(&mut cookie, false).await?;
            if batch.is_empty() {
                break;
            }
            range.add(&batch);
            if range.bytes > 2 * max_bytes {
                range = self.world.blocking(move || range.sorted(max_bytes)).await;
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
            Some(_permit) => self.world.blocking(move || range.sorted(max_bytes)).await,
            None => range.sorted(max_bytes),
        })
    }
}
