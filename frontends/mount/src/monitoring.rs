//! The metrics of the kernel's requests, and the log of slow ones.

use std::time::Duration;

use fuse::{Completed, Errno, Ino, Operation};
use metrics::{Counter, Histogram, Snapshot, catalog, waits::Cause};
use parking_lot::Mutex;

use crate::paths::Paths;

/// Observes the requests of one mount, across reconnects.
pub struct Monitor {
    /// Indexed by [`Operation`].
    durations: Vec<Histogram>,
    io_errors: Counter,
    space_errors: Counter,
    slow_operations: Counter,
    pub(crate) read_bytes: Counter,
    pub(crate) written_bytes: Counter,
    pub(crate) paths: Mutex<Paths>,
    log_slower_than: Option<Duration>,
}

impl Monitor {
    pub(crate) fn new(log_slower_than: Option<Duration>) -> Self {
        Self {
            durations: Operation::ALL.iter().map(|_| Histogram::default()).collect(),
            io_errors: Counter::default(),
            space_errors: Counter::default(),
            slow_operations: Counter::default(),
            read_bytes: Counter::default(),
            written_bytes: Counter::default(),
            paths: Mutex::default(),
            log_slower_than,
        }
    }

    /// Adds the metrics of the requests.
    pub fn collect_metrics(&self, into: &mut Snapshot) {
        for (operation, histogram) in Operation::ALL.iter().zip(&self.durations) {
            into.set_histogram(&catalog::OPERATION_DURATION, operation.name(), histogram);
        }
        into.set_labeled(&catalog::OPERATION_ERRORS, "EIO", self.io_errors.get());
        into.set_labeled(&catalog::OPERATION_ERRORS, "ENOSPC", self.space_errors.get());
        into.set_labeled(&catalog::FILE_BYTES, "read", self.read_bytes.get());
        into.set_labeled(&catalog::FILE_BYTES, "write", self.written_bytes.get());
        into.set(&catalog::SLOW_OPERATIONS, self.slow_operations.get());
    }

    /// The path under which this mount last used the inode number `ino`, if that was recently.
    /// Takes no cluster lock.
    #[must_use]
    pub fn path(&self, ino: u64) -> Option<String> {
        self.paths.lock().path(Ino(ino))
    }

    /// The inode numbers that were looked up or created last.
    #[must_use]
    pub fn recent_inodes(&self) -> Vec<u64> {
        self.paths.lock().recent().map(|ino| ino.0).collect()
    }

    pub(crate) fn record(&self, request: &Completed) {
        self.durations[request.operation as usize].record(request.took);
        match request.error {
            Some(Errno::IO) => self.io_errors.add(1),
            Some(Errno::NOSPC) => self.space_errors.add(1),
            _ => {}
        }
        // The application decides how long it waits for an advisory lock.
        let is_slow = self.log_slower_than.is_some_and(|limit| request.took >= limit);
        if is_slow && request.operation != Operation::LockWait {
            self.slow_operations.add(1);
            tracing::warn!(
                operation = request.operation.name(),
                path = self.describe(request.ino.0),
                seconds = request.took.as_millis() as f64 / 1e3,
                waited_for = self.describe_waits(request.took),
                error = request.error.map(|errno| errno.to_string()),
                "slow operation"
            );
        }
    }

    fn describe(&self, ino: u64) -> String {
        self.path(ino).unwrap_or_else(|| format!("inode {ino}"))
    }

    /// For example, `the lock of /a/b (2.1 s), a read from the block servers (0.3 s)`.
    fn describe_waits(&self, took: Duration) -> String {
        let waits = metrics::waits::current();
        let name = |cause| match (cause, waits.locked_inode()) {
            (Cause::Lock, Some(ino)) => format!("the lock of {}", self.describe(ino)),
            (Cause::Lock, None) => "a lock".to_owned(),
            (Cause::Read, _) => "a read from the block servers".to_owned(),
            (Cause::WriteBack, _) => "write-back".to_owned(),
            (Cause::Journal, _) => "the journal".to_owned(),
            (Cause::Space, _) => "free space".to_owned(),
            (Cause::Kernel, _) => "the kernel's cache".to_owned(),
        };
        let causes = waits.by_cause();
        let other = took.saturating_sub(causes.iter().map(|(_, time)| *time).sum());
        let mut parts: Vec<_> = causes.iter().map(|(cause, time)| (name(*cause), *time)).collect();
        parts.push(("the processor or another cause".to_owned(), other));
        parts.retain(|(_, time)| *time >= took / 10);
        let part =
            |(name, time): &(String, Duration)| format!("{name} ({:.3} s)", time.as_secs_f64());
        parts.iter().map(part).collect::<Vec<_>>().join(", ")
    }
}
