//! Gives replies their [long lifetimes](crate::kernel_cache::lifetimes), and ends that of a file when it is opened.

use std::time::Duration;

use fuse::Ino;

use super::Replies;
use crate::convert::{ino_in, ino_out};

/// A file is expected to be opened again for this long after an open. Long attributes would then cost
/// a request.
const REOPEN_PERIOD: Duration = Duration::from_secs(3);

impl Replies {
    /// The long lifetime of what the lock of `ino` protects, if it may have one.
    pub(crate) fn long_lifetime(&self, ino: Ino) -> Option<Duration> {
        let can_end = self.kernel.notifier.get().is_some_and(|it| it.can_end_long_lifetimes())
            && !self.lifetimes.is_suspended();
        can_end.then(|| self.sessions.fs.read().cache_limit(ino_in(ino))).flatten()
    }

    /// The long lifetime of a name of `file`, which needs the locks of both.
    pub(super) fn long_name_lifetime(&self, directory: Ino, file: Ino) -> Option<Duration> {
        let long = self.long_lifetime(directory)?;
        self.sessions.fs.read().cache_limit(ino_in(file))?;
        self.lookups.with(file, |inode| {
            // Beside a write, the kernel takes the name of a reply and discards its new owner.
            let is_safe = inode.is_closed() || !inode.rights.has_changed_elsewhere();
            inode.has_long_name |= is_safe;
            is_safe.then_some(long)
        })?
    }

    /// Extends the `lifetime` of the attributes of a closed file. Only for the replies that
    /// [`fuse::Notifier::expire_attributes`] can overtake.
    pub(crate) fn extend_lifetime(&self, entry: &fs::Entry, lifetime: Duration) -> Duration {
        let (ino, now) = (ino_out(entry.attributes.ino), self.world.clock.now());
        let is_useful = !lifetime.is_zero()
            && entry.attributes.kind != fs::Kind::Directory
            && !self.sessions.fs.read().is_snapshot();
        let Some(long) = is_useful.then(|| self.long_lifetime(ino)).flatten() else {
            return lifetime;
        };
        let is_unused = self.lookups.with(ino, |inode| {
            let is_unused = inode.is_closed() && now >= inode.expects_open_until;
            inode.has_long_attributes |= is_unused;
            is_unused
        });
        if is_unused == Some(true) { long } else { lifetime }
    }

    /// Makes the attributes of a file that has just been opened end with the lease.
    pub(crate) fn shorten_lifetime(&self, ino: Ino) {
        let now = self.world.clock.now();
        let is_long = self.lookups.with(ino, |inode| {
            inode.expects_open_until = now + REOPEN_PERIOD;
            inode.has_long_attributes
        });
        if is_long == Some(true)
            && let Some(notifier) = self.kernel.notifier.get()
        {
            notifier.expire_attributes(ino);
            self.lookups.with(ino, |inode| inode.has_long_attributes = false);
        }
    }
}
