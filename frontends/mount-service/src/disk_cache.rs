//! Caches the blocks of snapshots and backups on a local disk. Their bytes never change, so an entry
//! is never out of date. Every failure of the cache is a miss.

mod store;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeSet,
    io,
    ops::Range,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use blockstore::{
    BLOCK, CHUNK, Durability, Error, Fence, Offset, Space, SpaceRequest, Traffic, VirtualDisk,
    ids::BlockVersion, quorum::JournalStore,
};
use bytes::Bytes;
use client::{
    Connector, SnapshotCache,
    failure::{Failure, Outcome},
};
use crc_fast::CrcAlgorithm;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use world::{Time, World};

use self::store::{FULL_INTERVAL, Image, OpenError, Store};
use super::{Plan, options::MountOptions};

/// After a call of the cache's disk has taken this long, the cache is bypassed for [`BYPASS_PERIOD`].
const TIMEOUT: Duration = Duration::from_secs(2);
const BYPASS_PERIOD: Duration = Duration::from_secs(30);
/// The most threads that a hung disk can block.
const MAX_CONCURRENT_CALLS: usize = 16;
const READ_ONLY: Error = Error::Invalid("a cached disk cannot be changed");

/// The cache of one mount.
#[derive(Clone)]
pub struct DiskCache {
    store: Arc<Store>,
    calls: Arc<Calls>,
    /// Follows each identity. Two copies of a cluster can give one to different snapshots, but only
    /// while both run, and so at different addresses.
    suffix: String,
}

/// Runs the calls of the cache's disk, which may fail or hang.
struct Calls {
    world: World,
    permits: Arc<Semaphore>,
    bypassed_until: Mutex<Time>,
    has_warned: AtomicBool,
}

impl Calls {
    async fn run<T: Send + 'static>(
        &self,
        call: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Option<T> {
        let now = self.world.clock.now();
        if now < *self.bypassed_until.lock() {
            return None;
        }
        let run = async {
            let permit = Arc::clone(&self.permits).acquire_owned().await;
            self.world.blocking(move || (call(), permit)).await.0
        };
        let result = self.world.until(now + TIMEOUT, run).await.unwrap_or_else(|_| {
            *self.bypassed_until.lock() = self.world.clock.now() + BYPASS_PERIOD;
            Err(io::ErrorKind::TimedOut.into())
        });
        if let Err(error) = &result
            && !self.has_warned.swap(true, Ordering::Relaxed)
        {
            tracing::warn!(%error, "the disk cache has failed; reads bypass it whenever it does");
        }
        result.ok()
    }
}

impl DiskCache {
    /// The cache that `options` name. A mount works without one that cannot be opened.
    pub async fn open(
        world: &World,
        options: &MountOptions,
        mountpoint: &Path,
    ) -> Outcome<Option<Self>> {
        let Some(directory) = options.disk_cache.clone() else { return Ok(None) };
        let calls = Arc::new(Calls {
            world: world.clone(),
            permits: Arc::new(Semaphore::new(MAX_CONCURRENT_CALLS)),
            bypassed_until: Mutex::default(),
            has_warned: AtomicBool::new(false),
        });
        let (capacity, mountpoint) = (options.disk_cache_bytes, mountpoint.to_owned());
        let opened = calls.run(move || match Store::open(&directory, capacity, &mountpoint) {
            Ok(store) => Ok(Ok(store)),
            Err(OpenError::Refused(reason)) => Ok(Err(reason)),
            Err(OpenError::Io(error)) => {
                let own = store::own_directory(&directory);
                Err(io::Error::other(format!("cannot open {}: {error}", own.display())))
            }
        });
        let store = opened.await.transpose().map_err(Failure::usage)?;
        Ok(store.map(|store| Self { store: Arc::new(store), calls, suffix: String::new() }))
    }

    /// `connector`, with the cache of the mount `plan`.
    pub(crate) async fn attach(
        world: &World,
        connector: Connector,
        plan: &Plan,
    ) -> Outcome<Connector> {
        let Some(cache) = Self::open(world, &plan.options, &plan.mountpoint).await? else {
            return Ok(connector);
        };
        let addresses: Vec<_> =
            plan.client.coordinators.iter().map(|peer| peer.address.to_string()).collect();
        let sum = crc_fast::checksum(CrcAlgorithm::Crc64Nvme, addresses.join(" ").as_bytes());
        let cache = Self { suffix: format!("-{sum:016x}"), ..cache };
        Ok(connector.with_snapshot_cache(Arc::new(cache)))
    }
}

#[async_trait]
impl SnapshotCache for DiskCache {
    async fn wrap(&self, identity: String, source: Arc<dyn VirtualDisk>) -> Arc<dyn VirtualDisk> {
        let (store, identity) = (Arc::clone(&self.store), identity + &self.suffix);
        match self.calls.run(move || Image::open(store, identity)).await {
            Some(image) => Arc::new(CachedDisk {
                source,
                image: Arc::new(image),
                calls: self.calls.clone(),
                refuses_until: Mutex::default(),
            }),
            None => source,
        }
    }
}

/// A disk that never changes, behind the cache.
struct CachedDisk {
    source: Arc<dyn VirtualDisk>,
    image: Arc<Image>,
    calls: Arc<Calls>,
    /// The cache has not stored a block, and probably stores none before this time.
    refuses_until: Mutex<Time>,
}

impl CachedDisk {
    /// Reads whole blocks within one chunk. If the caller needs only a part of them, returns `None`
    /// rather than fetch blocks that the cache would not keep.
    async fn read_blocks(&self, range: Range<u64>, is_part: bool) -> Result<Option<Bytes>, Error> {
        let (image, wanted) = (Arc::clone(&self.image), range.clone());
        let cached = self.calls.run(move || image.read(wanted)).await.flatten();
        let (cached, missing) = cached.unwrap_or((Bytes::new(), range.clone()));
        if missing.is_empty() {
            return Ok(Some(cached));
        }
        if is_part && self.calls.world.clock.now() < *self.refuses_until.lock() {
            return Ok(None);
        }
        let read = self.source.read(Offset(missing.start), missing.end - missing.start).await?;
        let (image, bytes, now) =
            (Arc::clone(&self.image), read.clone(), self.calls.world.clock.now());
        if self.calls.run(move || image.write(missing.start, &bytes, now)).await != Some(true) {
            *self.refuses_until.lock() = now + FULL_INTERVAL;
        }
        if missing == range {
            return Ok(Some(read));
        }
        let [from, to] = [missing.start, missing.end].map(|at| (at - range.start) as usize);
        Ok(Some(world::buffer::concatenate(&[&cached[..from], &read, &cached[to..]])))
    }

    async fn read_in_chunk(&self, range: Range<u64>) -> Result<Bytes, Error> {
        let (start, length) = (range.start / BLOCK * BLOCK, range.end - range.start);
        let blocks = range.end.checked_next_multiple_of(BLOCK).map(|end| start..end);
        let Some(blocks) = blocks else {
            return self.source.read(Offset(range.start), length).await;
        };
        let is_part = blocks != range;
        match self.read_blocks(blocks, is_part).await {
            Ok(Some(bytes)) if !is_part => Ok(bytes),
            // A slice would keep more memory than the caller counts.
            Ok(Some(bytes)) => {
                let wanted = &bytes[(range.start - start) as usize..][..length as usize];
                Ok(world::buffer::concatenate(&[wanted]))
            }
            Ok(None) => self.source.read(Offset(range.start), length).await,
            // The damage may lie outside the range.
            Err(Error::Damaged { .. }) if is_part => {
                self.source.read(Offset(range.start), length).await
            }
            Err(error) => Err(error),
        }
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods, reason = "the defaults suit only test doubles")]
impl VirtualDisk for CachedDisk {
    async fn read(&self, at: Offset, length: u64) -> Result<Bytes, Error> {
        let Some(end) = at.0.checked_add(length) else { return self.source.read(at, length).await };
        let (mut parts, mut start) = (Vec::new(), at.0);
        while start < end {
            let next = end.min((start / CHUNK * CHUNK).saturating_add(CHUNK));
            parts.push(self.read_in_chunk(start..next).await?);
            start = next;
        }
        Ok(if parts.len() == 1 { parts.remove(0) } else { world::buffer::concatenate(&parts) })
    }

    async fn write(&self, _: Offset, _: Vec<Bytes>, _: Durability) -> Result<(), Error> {
        Err(READ_ONLY)
    }

    async fn version(&self, at: Offset) -> Result<BlockVersion, Error> {
        self.source.version(at).await
    }

    async fn write_if(&self, _: Offset, _: Vec<Bytes>, _: BlockVersion) -> Result<(), Error> {
        Err(READ_ONLY)
    }

    async fn discard(&self, _: Offset, _: u64) -> Result<(), Error> {
        Err(READ_ONLY)
    }

    async fn flush(&self) -> Result<(), Error> {
        Ok(())
    }

    async fn fence(&self, _: Fence) -> Result<(), Error> {
        Err(READ_ONLY)
    }

    async fn space(&self) -> Result<Space, Error> {
        self.source.space().await
    }

    async fn reserve(&self, _: SpaceRequest) -> Result<u64, Error> {
        Ok(0)
    }

    async fn has_snapshots(&self) -> Result<bool, Error> {
        self.source.has_snapshots().await
    }

    async fn own_blocks_near(&self, _: Offset) -> Vec<Offset> {
        Vec::new()
    }

    fn journal_store(&self) -> Option<Arc<dyn JournalStore>> {
        None
    }

    fn flow(&self, direction: blockstore::Direction) -> Option<blockstore::Flow> {
        self.source.flow(direction)
    }

    fn hosts(&self, at: Offset) -> BTreeSet<String> {
        self.source.hosts(at)
    }

    fn traffic(&self) -> Traffic {
        self.source.traffic()
    }
}
