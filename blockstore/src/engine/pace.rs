//! Sizes the batches of large writes by what a sync of the disk costs.
//!
//! A checkpoint's syncs take a few milliseconds on an SSD, and about thirty on a hard disk. Its data
//! should take some times as long, and no longer, because other syncs wait for it.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

const MIB: u64 = 1 << 20;
/// The batch for each microsecond of syncs. A hard disk writes that in three times as long.
const BYTES_PER_MICROSECOND: u64 = 600;
/// The size of the largest batch.
pub(super) const MAX_BATCH_BYTES: u64 = 16 * MIB;

/// The moving mean of the time that the syncs of a large commit take, in microseconds.
#[derive(Default)]
pub(super) struct Pace(AtomicU64);

impl Pace {
    /// `syncs` must not include the time for writing data.
    pub(super) fn record(&self, syncs: Duration) {
        // One stall must not count for long.
        let sample = (syncs.as_micros() as u64).min(2 * MAX_BATCH_BYTES / BYTES_PER_MICROSECOND);
        self.0.store((3 * self.0.load(Relaxed) + sample) / 4, Relaxed);
    }

    /// The bytes that one commit should have.
    pub(super) fn batch_bytes(&self) -> u64 {
        (self.0.load(Relaxed) * BYTES_PER_MICROSECOND).clamp(MIB, MAX_BATCH_BYTES)
    }

    /// The bytes between two syncs of the extent files while small syncs wait for the device.
    pub(super) fn step_bytes(&self) -> u64 {
        (self.batch_bytes() / 2).max(MIB)
    }
}
