//! Deprecated aliases for renamed items.

use std::{
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

#[doc(hidden)]
pub use crate::InvalidationTimeout as Stuck;
use crate::{Ino, Invalidation, InvalidationTimeout, Notifier, SizeHint, WriteOptions};

#[doc(hidden)]
#[deprecated(note = "renamed to `SizeHint`")]
pub type Size = SizeHint;

#[doc(hidden)]
#[deprecated(note = "renamed to `Invalidation`")]
pub type Stale = Invalidation;

#[doc(hidden)]
pub use crate::Restriction as Without;

#[doc(hidden)]
#[deprecated(note = "renamed to `WriteOptions`")]
pub type WriteHow = WriteOptions;

impl Invalidation {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `started`")]
    #[must_use]
    pub fn begun(&self) -> Arc<AtomicBool> {
        self.started()
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `inode_missing`")]
    #[must_use]
    pub fn missed(&self) -> Arc<AtomicBool> {
        self.inode_missing()
    }
}

impl Notifier {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `send_size_hint`")]
    pub async fn tell_size(&self, ino: Ino, size: SizeHint, timeout: Duration) {
        self.send_size_hint(ino, size, timeout).await;
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `invalidate`")]
    pub async fn forget(
        &self,
        ino: Ino,
        invalidation: Invalidation,
        timeout: Duration,
    ) -> Result<(), InvalidationTimeout> {
        self.invalidate(ino, invalidation, timeout).await
    }

    /// Always false: invalidating all names at once detaches mounts and breaks `getcwd`.
    #[doc(hidden)]
    #[deprecated(note = "use `invalidate_names`, which works on every kernel")]
    #[must_use]
    pub fn can_forget_names(&self) -> bool {
        false
    }

    /// Always zero.
    #[doc(hidden)]
    #[deprecated(note = "names are no longer invalidated all at once")]
    #[must_use]
    pub fn epochs(&self) -> u64 {
        0
    }

    /// Does nothing, as on every kernel for which `can_forget_names` is false.
    #[doc(hidden)]
    #[deprecated(note = "use `invalidate_names`, which works on every kernel")]
    pub fn forget_all_names(&self) {}
}

pub(crate) mod watchdog {
    use std::{io, time::Duration};

    use crate::watchdog::HeartbeatSender;

    #[doc(hidden)]
    #[deprecated(note = "renamed to `HeartbeatSender`")]
    pub type Pulse = HeartbeatSender;

    #[doc(hidden)]
    pub use crate::watchdog::WatchOutcome as Watched;

    impl HeartbeatSender {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `send`")]
        pub fn beat(&self, deadline: Duration) -> io::Result<()> {
            self.send(deadline)
        }
    }
}
