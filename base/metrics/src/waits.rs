//! Attributes the waits of a file operation to their causes, for the log of slow operations.
//!
//! The layer that runs an operation calls [`track`], and the layers that wait call [`record`].

use std::{cell::RefCell, time::Duration};

/// What an operation can wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// A lock from the lock service, including the write-back of its previous holder.
    Lock,
    /// Data or metadata from the block servers.
    Read,
    /// Write-back of dirty data, or the throttle that limits it.
    WriteBack,
    /// A journal commit.
    Journal,
    /// A space grant or an allocation segment.
    Space,
    /// The invalidation of the kernel's cache.
    Kernel,
}

impl Cause {
    /// All causes. `cause as usize` is the index.
    pub const ALL: [Self; 6] =
        [Self::Lock, Self::Read, Self::WriteBack, Self::Journal, Self::Space, Self::Kernel];

    /// The value of the label `cause`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Lock => "lock",
            Self::Read => "read",
            Self::WriteBack => "write_back",
            Self::Journal => "journal",
            Self::Space => "space",
            Self::Kernel => "kernel",
        }
    }
}

/// The waits of one operation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Waits {
    totals: [Duration; Cause::ALL.len()],
    /// The longest wait for the lock of a file, and the file's inode number.
    longest_lock: Option<(Duration, u64)>,
}

impl Waits {
    /// The causes with their total times, longest first.
    #[must_use]
    pub fn by_cause(&self) -> Vec<(Cause, Duration)> {
        let all = Cause::ALL.into_iter().zip(self.totals);
        let mut all: Vec<_> = all.filter(|(_, total)| !total.is_zero()).collect();
        all.sort_by_key(|(_, total)| std::cmp::Reverse(*total));
        all
    }

    /// The inode whose lock took longest.
    #[must_use]
    pub fn locked_inode(&self) -> Option<u64> {
        self.longest_lock.map(|(_, inode)| inode)
    }
}

tokio::task_local! {
    static WAITS: RefCell<Waits>;
}

/// Runs `operation`, and keeps the waits that it records.
pub async fn track<T>(operation: impl Future<Output = T>) -> T {
    WAITS.scope(RefCell::default(), operation).await
}

/// Adds a wait to the current operation, if it is tracked. `inode` is the file whose lock was
/// awaited.
pub fn record(cause: Cause, time: Duration, inode: Option<u64>) {
    let _ = WAITS.try_with(|waits| {
        let mut waits = waits.borrow_mut();
        waits.totals[cause as usize] += time;
        waits.longest_lock = waits.longest_lock.max(inode.map(|inode| (time, inode)));
    });
}

/// The waits of the current operation so far.
#[must_use]
pub fn current() -> Waits {
    WAITS.try_with(|waits| waits.borrow().clone()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn concurrent_operations_keep_their_own_waits() {
        let seconds = Duration::from_secs;
        let first = track(async {
            record(Cause::Lock, seconds(2), Some(7));
            tokio::task::yield_now().await;
            record(Cause::Lock, seconds(1), Some(8));
            record(Cause::Journal, seconds(4), None);
            current()
        });
        let second = track(async { record(Cause::Read, seconds(9), None) });
        let (waits, ()) = tokio::join!(first, second);
        assert_eq!(waits.by_cause(), [(Cause::Journal, seconds(4)), (Cause::Lock, seconds(3))]);
        assert_eq!(waits.locked_inode(), Some(7));
        assert_eq!(current(), Waits::default());
    }
}
