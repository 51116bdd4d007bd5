//! Wrappers around a mount's disk, lock holder and recoverer that report each call to the checkers.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use async_trait::async_trait;
use blockstore::{Durability, Error, Fence, Offset, Space, SpaceRequest, Traffic, VirtualDisk};
use bytes::Bytes;
use fs::{Fs, Recovery};
use lockservice::{Held, Holder, Mode, RecoverError, Recoverer, SessionId, Span};
use parking_lot::Mutex;
use world::Clock;

use super::check::{clean, disk_history::DiskHistory};
use crate::targets::locks::check::LockChecker;

/// The checkers of one schedule.
#[derive(Clone)]
pub(super) struct Observers {
    /// Checks the recovery of dead sessions.
    pub(super) checker: Arc<Mutex<LockChecker>>,
    pub(super) blocks: Arc<Mutex<DiskHistory>>,
    /// A clock that shows the true time.
    pub(super) clock: Arc<dyn Clock>,
}

impl Observers {
    fn now(&self) -> Duration {
        self.clock.now().as_duration()
    }
}

/// A session's virtual disk, with every access recorded.
pub(super) struct ObservedDisk {
    pub(super) disk: Arc<dyn VirtualDisk>,
    pub(super) session: u64,
    pub(super) observers: Observers,
}

#[async_trait]
impl VirtualDisk for ObservedDisk {
    async fn read(&self, at: Offset, length: u64) -> Result<Bytes, Error> {
        let began = self.observers.now();
        let bytes = self.disk.read(at, length).await?;
        self.observers.blocks.lock().read(began, at.0, &bytes);
        Ok(bytes)
    }

    async fn write(&self, at: Offset, data: Vec<Bytes>, when: Durability) -> Result<(), Error> {
        let by = (self.session, self.observers.now());
        let durable = when == Durability::Now;
        let change = self.observers.blocks.lock().write(by, at.0, &data.concat(), durable);
        self.disk.write(at, data, when).await?;
        self.observers.blocks.lock().done(change, self.observers.now());
        Ok(())
    }

    async fn discard(&self, at: Offset, length: u64) -> Result<(), Error> {
        let change = self.observers.blocks.lock().discard(
            (self.session, self.observers.now()),
            at.0,
            length,
        );
        self.disk.discard(at, length).await?;
        self.observers.blocks.lock().done(change, self.observers.now());
        Ok(())
    }

    async fn flush(&self) -> Result<(), Error> {
        let began = self.observers.now();
        self.disk.flush().await?;
        self.observers.blocks.lock().flushed(self.session, began);
        Ok(())
    }

    async fn fence(&self, dead: Fence) -> Result<(), Error> {
        self.disk.fence(dead).await?;
        self.observers.checker.lock().record_fence(SessionId(dead.0));
        self.observers.blocks.lock().fence(dead.0, self.observers.now());
        Ok(())
    }

    async fn space(&self) -> Result<Space, Error> {
        self.disk.space().await
    }

    async fn reserve(&self, ask: SpaceRequest) -> Result<u64, Error> {
        self.disk.reserve(ask).await
    }

    fn hosts(&self, at: Offset) -> BTreeSet<String> {
        self.disk.hosts(at)
    }

    fn traffic(&self) -> Traffic {
        self.disk.traffic()
    }
}

/// A file system as a lock holder, with L3 checked after each revocation.
pub(super) struct ObservedHolder {
    pub(super) fs: Arc<Fs>,
    pub(super) observers: Observers,
}

#[async_trait]
impl Holder for ObservedHolder {
    async fn revoke(&self, span: Span, keep: Option<Mode>) {
        self.fs.revoke(span, keep).await;
        clean::check_release(&mut self.observers.blocks.lock().results, &self.fs, span);
    }

    fn expired(&self) {
        self.fs.expired();
    }
}

/// A session's recoverer, with each replay recorded for L4 and L5.
pub(super) struct ObservedRecoverer {
    pub(super) recovery: Arc<Recovery>,
    pub(super) by: SessionId,
    pub(super) observers: Observers,
}

#[async_trait]
impl Recoverer for ObservedRecoverer {
    async fn recover(&self, dead: SessionId, held: Vec<Held>) -> Result<(), RecoverError> {
        self.observers.checker.lock().begin_replay(dead, self.by);
        let done = self.recovery.recover(dead, held).await;
        let mut checker = self.observers.checker.lock();
        if done.is_ok() {
            checker.record_recovery(dead, self.by);
        } else {
            checker.end_replay(dead, self.by);
        }
        done
    }
}
