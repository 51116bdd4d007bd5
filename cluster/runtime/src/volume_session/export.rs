//! The session of a writable export, which pauses for snapshots.
//!
//! Each change pins the snapshot barrier, which the session holds shared. When a snapshot revokes it,
//! the clerk delays new changes, waits for the pins, and lets the [`WriterLock`] flush.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use async_trait::async_trait;
use blockstore::{
    Durability, Error, Fence, Offset, Space, SpaceRequest, Traffic, VirtualDisk, ids::BlockVersion,
    quorum::JournalStore,
};
use bytes::Bytes;
use client::{Connector, OutagePolicy, config::Client, failure::Outcome};
use fs::layout::geometry::{LOCK_BARRIER, LOCK_BEFORE_BARRIER};
use lockservice::{Clerk, Locks as _, Mode, Pin, Span};
use world::World;

use super::writer_lock::{Claim, WriterLock};

/// As [`WriterLock::acquire`], but admits snapshots. All changes must go through the disk of
/// [`pause_for_snapshots`].
pub async fn lock_for_export(
    world: &World,
    client: &Client,
    connector: &Connector,
    timeout: Duration,
) -> Outcome<WriterLock> {
    WriterLock::claim(world, client, connector, Claim::Export, timeout).await
}

/// Makes a new session the writer of a volume that is known to have no other, as in a simulation.
#[must_use]
pub fn sole_writer(clerk: Arc<Clerk>) -> WriterLock {
    WriterLock::of_session(clerk)
}

/// Wraps the disk of the session of `lock`, so that changes wait while a snapshot is taken.
#[must_use]
pub fn pause_for_snapshots(
    world: &World,
    lock: &WriterLock,
    disk: Arc<dyn VirtualDisk>,
) -> Arc<dyn VirtualDisk> {
    lock.flush_on_revocation(Arc::clone(&disk));
    Arc::new(PausingDisk { world: world.clone(), clerk: Arc::clone(&lock.clerk), disk })
}

struct PausingDisk {
    world: World,
    clerk: Arc<Clerk>,
    disk: Arc<dyn VirtualDisk>,
}

impl PausingDisk {
    async fn pin_barrier(&self) -> Result<Pin, Error> {
        let acquire = async {
            let barrier = Span::one(LOCK_BARRIER);
            let pin = self.clerk.acquire(barrier, barrier, Mode::Shared).await?;
            if self.clerk.granted(LOCK_BEFORE_BARRIER, Mode::Shared).is_none() {
                // A snapshot revokes this lock first, so most writes are flushed before the pause.
                self.clerk.try_acquire(Span::one(LOCK_BEFORE_BARRIER), Mode::Shared).await?;
            }
            Ok(pin)
        };
        let deadline = self.world.clock.now() + OutagePolicy::DEFAULT_TIMEOUT;
        match self.world.until(deadline, acquire).await {
            Ok(Ok(pin)) => Ok(pin),
            Ok(Err(lockservice::Error::Expired)) => Err(Error::Fenced(self.clerk.session().0)),
            Ok(Err(_)) | Err(_) => Err(Error::Unreachable),
        }
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods, reason = "the defaults suit only test doubles")]
impl VirtualDisk for PausingDisk {
    async fn write(&self, at: Offset, data: Vec<Bytes>, when: Durability) -> Result<(), Error> {
        let _pin = self.pin_barrier().await?;
        self.disk.write(at, data, when).await
    }

    async fn write_if(
        &self,
        at: Offset,
        data: Vec<Bytes>,
        seen: BlockVersion,
    ) -> Result<(), Error> {
        let _pin = self.pin_barrier().await?;
        self.disk.write_if(at, data, seen).await
    }

    async fn discard(&self, at: Offset, length: u64) -> Result<(), Error> {
        let _pin = self.pin_barrier().await?;
        self.disk.discard(at, length).await
    }

    async fn read(&self, at: Offset, length: u64) -> Result<Bytes, Error> {
        self.disk.read(at, length).await
    }

    async fn version(&self, at: Offset) -> Result<BlockVersion, Error> {
        self.disk.version(at).await
    }

    async fn flush(&self) -> Result<(), Error> {
        self.disk.flush().await
    }

    async fn fence(&self, dead: Fence) -> Result<(), Error> {
        self.disk.fence(dead).await
    }

    async fn space(&self) -> Result<Space, Error> {
        self.disk.space().await
    }

    async fn reserve(&self, ask: SpaceRequest) -> Result<u64, Error> {
        self.disk.reserve(ask).await
    }

    async fn has_snapshots(&self) -> Result<bool, Error> {
        self.disk.has_snapshots().await
    }

    async fn own_blocks_near(&self, at: Offset) -> Vec<Offset> {
        self.disk.own_blocks_near(at).await
    }

    fn journal_store(&self) -> Option<Arc<dyn JournalStore>> {
        None
    }

    fn flow(&self, direction: blockstore::Direction) -> Option<blockstore::Flow> {
        self.disk.flow(direction)
    }

    fn hosts(&self, at: Offset) -> BTreeSet<String> {
        self.disk.hosts(at)
    }

    fn traffic(&self) -> Traffic {
        self.disk.traffic()
    }
}
