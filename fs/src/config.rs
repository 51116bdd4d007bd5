//! The configuration and the statistics of a mount.

use std::time::Duration;

use crate::timing::DEFAULT_OPERATION_TIMEOUT;

/// The configuration of a mount.
#[derive(Clone, Debug)]
pub struct Config {
    /// The capacity of the cache: file pages and metadata, clean and dirty. The tables of held locks
    /// and of the kernel's inodes, and the caches of open snapshots, count against it too.
    pub cache_bytes: u64,
    /// The interval between journal commits, which bounds how long a metadata change stays
    /// volatile.
    pub log_push_after: Duration,
    /// The age at which dirty file data is written back and committed metadata is checkpointed.
    pub data_push_after: Duration,
    /// Whether a pause between changes makes them durable at once.
    pub saves_when_idle: bool,
    /// The operation timeout: how long a call waits for other mounts or the disk before it fails.
    pub patience: Duration,
    /// The longest time for which the kernel may cache names and attributes.
    pub keep_at_most: Duration,
    /// The least time for which a process that locks, changes and unlocks a file in a tight loop keeps
    /// the advisory lock ahead of other waiters.
    pub lock_turn: Duration,
    /// Refuse every change.
    pub read_only: bool,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            cache_bytes: 512 << 20,
            log_push_after: Duration::from_secs(5),
            data_push_after: Duration::from_secs(30),
            saves_when_idle: true,
            patience: DEFAULT_OPERATION_TIMEOUT,
            keep_at_most: Duration::from_secs(3600),
            lock_turn: Duration::from_millis(8),
            read_only: false,
        }
    }
}

/// The statistics of a mount, as shown by `plumeria status`.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Stats {
    /// Bytes of file data that await write-back.
    pub dirty_bytes: u64,
    /// Bytes of metadata that await a checkpoint. Most of them are already committed.
    pub dirty_metadata: u64,
    /// Bytes of the cache in use, dirty ones included.
    pub cached_bytes: u64,
    /// Completed transactions.
    pub operations: u64,
    /// Attempts that had to wait for a lock or the disk.
    pub waits: u64,
    /// Journal commits.
    pub pushes: u64,
    /// Revocations served.
    pub revocations: u64,
    /// Messages exchanged with the lock service, excluding lease renewals.
    pub lock_messages: u64,
}
