//! A disk with limited bandwidth. Like a block server, it acknowledges writes from a large buffer,
//! so only a flush shows how slow it is. Its chains can stall, except those of the journals.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use blockstore::{Durability, Error, Fence, Offset, Space, SpaceRequest, Traffic, VirtualDisk};
use bytes::Bytes;
use fs::layout::geometry::{JOURNAL_SLOTS, journal_start};
use parking_lot::Mutex;
use world::{Time, World};

/// Unflushed bytes beyond which a write waits.
const BUFFER: u64 = 96 << 20;
/// The round-trip time of a request.
const LATENCY: Duration = Duration::from_millis(1);

/// The device that all mounts of a cluster share.
pub(crate) struct Device {
    world: World,
    bytes_per_second: u64,
    /// When all buffered writes will be on stable storage.
    idle_at: Mutex<Time>,
    /// Added to the latency of each read.
    pub(crate) read_delay: Mutex<Duration>,
    /// The end of the latest stall.
    stalled_until: Mutex<Time>,
    /// When the last stalled request takes effect.
    settled_at: Mutex<Time>,
}

impl Device {
    pub(crate) fn new(world: World, bytes_per_second: u64) -> Self {
        Self {
            world,
            bytes_per_second,
            idle_at: Mutex::default(),
            read_delay: Mutex::default(),
            stalled_until: Mutex::default(),
            settled_at: Mutex::default(),
        }
    }

    /// Makes the writes and discards of the next `duration` wait.
    pub(crate) fn stall(&self, duration: Duration) {
        *self.stalled_until.lock() = self.world.clock.now() + duration;
    }

    /// Stalled requests take effect in reverse order, and after those that follow the stall.
    async fn wait_for_chain(&self, at: Offset) {
        let (now, end) = (self.world.clock.now(), *self.stalled_until.lock());
        if now < end && !(journal_start(0)..journal_start(JOURNAL_SLOTS)).contains(&at) {
            let arrival = end + end.since(now) / 4;
            {
                let mut settled_at = self.settled_at.lock();
                *settled_at = arrival.max(*settled_at);
            }
            self.world.clock.sleep_until(arrival).await;
        }
    }

    fn transfer_time(&self, bytes: u64) -> Duration {
        Duration::from_micros(bytes * 1_000_000 / self.bytes_per_second)
    }

    async fn reply_at(&self, time: Time) {
        let clock = &self.world.clock;
        clock.sleep_until(time.max(clock.now()) + LATENCY).await;
    }
}

/// One session's view of a [`Device`].
pub(crate) struct SlowDisk {
    pub(crate) device: Arc<Device>,
    pub(crate) disk: Arc<dyn VirtualDisk>,
}

#[async_trait]
impl VirtualDisk for SlowDisk {
    async fn read(&self, at: Offset, length: u64) -> Result<Bytes, Error> {
        let delay = *self.device.read_delay.lock();
        self.device.reply_at(self.device.world.clock.now() + delay).await;
        self.disk.read(at, length).await
    }

    async fn write(&self, at: Offset, data: Vec<Bytes>, when: Durability) -> Result<(), Error> {
        let device = &self.device;
        device.wait_for_chain(at).await;
        let duration = device.transfer_time(data.iter().map(|piece| piece.len() as u64).sum());
        let now = device.world.clock.now();
        let done = {
            let mut idle_at = device.idle_at.lock();
            *idle_at = now.max(*idle_at) + duration;
            *idle_at
        };
        // A durable write is committed separately from the buffered ones.
        let buffered = done - device.transfer_time(BUFFER);
        device.reply_at(if when == Durability::Now { now + duration } else { buffered }).await;
        self.disk.write(at, data, when).await
    }

    async fn discard(&self, at: Offset, length: u64) -> Result<(), Error> {
        self.device.wait_for_chain(at).await;
        self.device.reply_at(Time::ZERO).await;
        self.disk.discard(at, length).await
    }

    async fn flush(&self) -> Result<(), Error> {
        let idle_at = *self.device.idle_at.lock();
        let settled_at = *self.device.settled_at.lock();
        self.device.reply_at(idle_at.max(settled_at)).await;
        self.disk.flush().await
    }

    async fn fence(&self, dead: Fence) -> Result<(), Error> {
        self.disk.fence(dead).await
    }

    async fn space(&self) -> Result<Space, Error> {
        self.disk.space().await
    }

    async fn reserve(&self, request: SpaceRequest) -> Result<u64, Error> {
        self.disk.reserve(request).await
    }

    fn traffic(&self) -> Traffic {
        self.disk.traffic()
    }

    async fn has_snapshots(&self) -> Result<bool, Error> {
        Ok(false)
    }
}
