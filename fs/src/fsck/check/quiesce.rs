//! Quiesces a volume for a check: locks each segment before it is read, and holds the locks until
//! the check ends.
//!
//! A range of segments is locked with one request. If the range spans several lock shards, each
//! segment is requested separately.

use std::{ops::Range, sync::Arc};

use blockstore::VirtualDisk;
use lockservice::{Locks, Mode, Name, Pin, Span};

use super::inodes::segment;
use crate::{error::Error, layout::features::Features, space::census::Walk};

/// Makes all mounts write their inodes and directories back. Writers wait only for that.
///
/// # Errors
/// If a mount does not release its locks, or the disk fails. Damage only ends the search for inodes.
pub async fn write_back_all(disk: &Arc<dyn VirtualDisk>, locks: &dyn Locks) -> Result<(), Error> {
    let mut held = QuiesceLocks::new(Some(locks));
    let mut walk = Walk::default();
    let lock_all = async {
        held.block_unknown_features().await?;
        while let Some(segments) = walk.ahead() {
            held.inodes(segments).await?;
            walk.read(&**disk).await?;
        }
        Ok(())
    };
    let result = lock_all.await;
    held.release().await?;
    match result {
        Err(Error::Disk(blockstore::Error::Damaged { .. })) => Ok(()),
        result => result,
    }
}

/// The locks that a check holds until [`QuiesceLocks::release`].
#[derive(Default)]
pub(super) struct QuiesceLocks<'a> {
    /// `None` if the volume has no other users.
    locks: Option<&'a dyn Locks>,
    /// The exclusive locks that stop mounts from taking new segments.
    new_segment_pins: Vec<Pin>,
    /// The shared locks on the segments.
    pins: Vec<(Span, Pin)>,
}

impl<'a> QuiesceLocks<'a> {
    pub(super) fn new(locks: Option<&'a dyn Locks>) -> Self {
        Self { locks, ..Self::default() }
    }

    /// Keeps unknown features from being enabled.
    pub(super) async fn block_unknown_features(&mut self) -> Result<(), Error> {
        let Some(locks) = self.locks else { return Ok(()) };
        for span in Features::client_locks(true) {
            // `release` keeps these locks, because the session may also serve a mount.
            drop(locks.acquire(span, span, Mode::Shared).await?);
        }
        Ok(())
    }

    /// Stops mounts from taking unused segments of the kind that `lock` guards. Call this for
    /// inodes first: writing inodes back may require a new space segment.
    pub(super) async fn block_new_segments(&mut self, lock: Name) -> Result<(), Error> {
        if let Some(locks) = self.locks {
            let span = Span::one(lock);
            self.new_segment_pins.push(locks.acquire(span, span, Mode::Exclusive).await?);
        }
        Ok(())
    }

    /// Locks all inodes and bitmaps of the inode segments `numbers`.
    pub(super) async fn inodes(&mut self, numbers: Range<u32>) -> Result<(), Error> {
        self.segments(numbers, |number| segment(number).inode_locks()).await
    }

    /// Locks the extent bitmaps of the space segments `numbers`.
    pub(super) async fn space(&mut self, numbers: Range<u32>) -> Result<(), Error> {
        self.segments(numbers, |number| Span::one(segment(number).space_lock())).await
    }

    /// Releases the locks. The segments go first: a mount that looked for a new segment earlier
    /// would skip those that are still locked.
    pub(super) async fn release(self) -> Result<(), Error> {
        let Some(locks) = self.locks else { return Ok(()) };
        for (span, pin) in self.pins {
            drop(pin);
            locks.give_up(span).await?;
        }
        drop(self.new_segment_pins);
        Ok(())
    }

    async fn segments(
        &mut self,
        numbers: Range<u32>,
        span: impl Fn(u32) -> Span,
    ) -> Result<(), Error> {
        let Some(locks) = self.locks else { return Ok(()) };
        let join = |first: Span, last: Span| Span::new(first.start(), last.end());
        if let Some(all) = join(span(numbers.start), span(numbers.end - 1)) {
            match locks.acquire(all, all, Mode::Shared).await {
                Ok(pin) => {
                    self.pins.push((all, pin));
                    return Ok(());
                }
                Err(lockservice::Error::Straddles) => {}
                Err(error) => return Err(error.into()),
            }
        }
        // Acquire in ascending order while holding the earlier locks, as operations do, to avoid
        // deadlock.
        for span in numbers.map(span) {
            self.pins.push((span, locks.acquire(span, span, Mode::Shared).await?));
        }
        Ok(())
    }
}
