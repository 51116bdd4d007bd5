//! What a mount does with its disk and its locks, before the eyes of the judges: each call goes on to the real one.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use blockstore::{Durability, Error, Fence, Offset, Space, SpaceAsk, Traffic, VirtualDisk};
use bytes::Bytes;
use fs::{Fs, Recovery};
use lockservice::{Held, Holder, Mode, RecoverError, Recoverer, SessionId, Span};
use parking_lot::Mutex;
use world::Clock;

use super::check::clean;
use super::check::disk_history::Blocks;
use crate::targets::locks::check::Judge;

/// The judges of one schedule.
#[derive(Clone)]
pub(super) struct Eyes {
    /// Of recoveries.
    pub(super) judge: Arc<Mutex<Judge>>,
    pub(super) blocks: Arc<Mutex<Blocks>>,
    /// The true time.
    pub(super) clock: Arc<dyn Clock>,
}

impl Eyes {
    fn now(&self) -> Duration {
        self.clock.now().as_duration()
    }
}

/// The virtual disk of one session.
pub(super) struct Disk {
    pub(super) disk: Arc<dyn VirtualDisk>,
    pub(super) session: u64,
    pub(super) eyes: Eyes,
}

#[async_trait]
impl VirtualDisk for Disk {
    async fn read(&self, at: Offset, length: u64) -> Result<Bytes, Error> {
        let began = self.eyes.now();
        let bytes = self.disk.read(at, length).await?;
        self.eyes.blocks.lock().read(began, at.0, &bytes);
        Ok(bytes)
    }

    async fn write(&self, at: Offset, data: Vec<Bytes>, when: Durability) -> Result<(), Error> {
        let by = (self.session, self.eyes.now());
        let durable = when == Durability::Now;
        let change = self.eyes.blocks.lock().write(by, at.0, &data.concat(), durable);
        self.disk.write(at, data, when).await?;
        self.eyes.blocks.lock().done(change, self.eyes.now());
        Ok(())
    }

    async fn discard(&self, at: Offset, length: u64) -> Result<(), Error> {
        let change = self.eyes.blocks.lock().discard((self.session, self.eyes.now()), at.0, length);
        self.disk.discard(at, length).await?;
        self.eyes.blocks.lock().done(change, self.eyes.now());
        Ok(())
    }

    async fn flush(&self) -> Result<(), Error> {
        let began = self.eyes.now();
        self.disk.flush().await?;
        self.eyes.blocks.lock().flushed(self.session, began);
        Ok(())
    }

    async fn fence(&self, dead: Fence) -> Result<(), Error> {
        self.disk.fence(dead).await?;
        self.eyes.judge.lock().fenced(SessionId(dead.0));
        self.eyes.blocks.lock().fence(dead.0, self.eyes.now());
        Ok(())
    }

    async fn space(&self) -> Result<Space, Error> {
        self.disk.space().await
    }

    async fn reserve(&self, ask: SpaceAsk) -> Result<u64, Error> {
        self.disk.reserve(ask).await
    }

    fn hosts(&self, at: Offset) -> BTreeSet<String> {
        self.disk.hosts(at)
    }

    fn traffic(&self) -> Traffic {
        self.disk.traffic()
    }
}

/// The file system, as whoever must give locks up.
pub(super) struct Giver {
    pub(super) fs: Arc<Fs>,
    pub(super) eyes: Eyes,
}

#[async_trait]
impl Holder for Giver {
    async fn revoke(&self, span: Span, keep: Option<Mode>) {
        self.fs.revoke(span, keep).await;
        clean::given_up(&mut self.eyes.blocks.lock().findings, &self.fs, span);
    }

    fn expired(&self) {
        self.fs.expired();
    }
}

/// A recovery.
pub(super) struct Replay {
    pub(super) recovery: Arc<Recovery>,
    pub(super) by: SessionId,
    pub(super) eyes: Eyes,
}

#[async_trait]
impl Recoverer for Replay {
    async fn recover(&self, dead: SessionId, held: Vec<Held>) -> Result<(), RecoverError> {
        self.eyes.judge.lock().replays(dead, self.by);
        let done = self.recovery.recover(dead, held).await;
        let mut judge = self.eyes.judge.lock();
        if done.is_ok() {
            judge.recovered(dead, self.by);
        } else {
            judge.replayed(dead, self.by);
        }
        done
    }
}
