//! Long lifetimes: the kernel may cache the names of files, and the attributes of closed ones, beyond
//! the lease (`docs/internals/kernel-caches.md#names`).
//!
//! Every path to such a file checks the permissions of its directory, whose attributes end with the
//! lease. An open file is used without a path, so an open ends its long lifetime.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use fuse::{Ino, Invalidation, InvalidationTimeout, Notifier, StaleName};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use parking_lot::Mutex;
use world::{Time, World};

use crate::{
    lookups::LookupCounts,
    names::{Names, REPLY_DELAY, Records},
};

/// The replies after an open that are expected to precede an open too, and the most such replies.
const REPLIES_PER_OPEN: u32 = 4;
const MAX_EXPECTED_OPENS: u32 = 512;
/// No open is expected after a pause of this length.
const OPEN_TIMEOUT: Duration = Duration::from_millis(200);
/// The most notifications that are queued at once when all long lifetimes end.
const MAX_CONCURRENT_EXPIRIES: usize = 256;

/// Decides whether replies get long lifetimes.
#[derive(Default)]
pub(crate) struct Lifetimes {
    is_suspended: AtomicBool,
    /// The number of replies that are expected to precede an open, and until when.
    expected_opens: Mutex<(u32, Time)>,
}

/// While this exists, no reply gets a long lifetime.
pub struct Suspension<'a>(&'a Lifetimes);

impl Drop for Suspension<'_> {
    fn drop(&mut self) {
        self.0.is_suspended.store(false, Ordering::SeqCst);
    }
}

impl Lifetimes {
    pub(crate) fn is_suspended(&self) -> bool {
        self.is_suspended.load(Ordering::SeqCst)
    }

    pub(crate) fn note_open(&self, now: Time) {
        let (count, until) = &mut *self.expected_opens.lock();
        let left = if now < *until { *count } else { 0 };
        (*count, *until) = ((left + REPLIES_PER_OPEN).min(MAX_EXPECTED_OPENS), now + OPEN_TIMEOUT);
    }

    /// Whether the file of the next reply will probably be opened. Long attributes would then cost a
    /// request.
    pub(crate) fn expects_open(&self, now: Time) -> bool {
        let (count, until) = &mut *self.expected_opens.lock();
        let is_expected = *count > 0 && now < *until;
        *count = count.saturating_sub(1);
        is_expected
    }

    /// Ends all long lifetimes. No notification waits beyond `deadline`.
    pub(crate) async fn suspend(
        &self,
        kernel: &Expiry<'_>,
        lookups: &LookupCounts,
        deadline: Time,
    ) -> Result<Suspension<'_>, InvalidationTimeout> {
        self.is_suspended.store(true, Ordering::SeqCst);
        let (suspension, clock) = (Suspension(self), &kernel.world.clock);
        let invalidate = |ino| {
            let timeout = deadline.since(clock.now());
            kernel.notifier.invalidate(ino, Invalidation::attributes(), timeout)
        };
        // An invalidation waits for the replies that are being computed.
        invalidate(Ino::ROOT).await?;
        kernel.expire_long_names(deadline).await?;
        stream::iter(lookups.with_long_attributes())
            .map(Ok)
            .try_for_each_concurrent(MAX_CONCURRENT_EXPIRIES, invalidate)
            .await?;
        Ok(suspension)
    }
}

/// Expires unchanged names in the kernel and in their records.
pub(crate) struct Expiry<'a> {
    pub(crate) world: &'a World,
    pub(crate) notifier: &'a Notifier,
    pub(crate) names: &'a Mutex<Names>,
}

impl Expiry<'_> {
    /// Expires the names that have a long lifetime now.
    pub(crate) async fn expire_long_names(
        &self,
        deadline: Time,
    ) -> Result<(), InvalidationTimeout> {
        let directories = self.names.lock().long_names(self.world.clock.now());
        if directories.is_empty() {
            return Ok(());
        }
        // A reply that the kernel applies late would undo the expiry.
        self.world.clock.sleep(REPLY_DELAY).await;
        let expire = |(directory, names)| self.expire(directory, names, deadline);
        stream::iter(directories)
            .map(Ok)
            .try_for_each_concurrent(MAX_CONCURRENT_EXPIRIES, expire)
            .await
    }

    pub(crate) async fn expire(
        &self,
        directory: Ino,
        records: Records,
        deadline: Time,
    ) -> Result<(), InvalidationTimeout> {
        let names = records.iter().map(|it| StaleName { name: it.0[..].into(), expire_only: true });
        self.notifier.invalidate_names(directory, names.collect(), deadline).await?;
        self.names.lock().expired(directory, &records, self.world.clock.now());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn opens_are_expected_only_while_they_are_frequent() {
        let lifetimes = Lifetimes::default();
        let expected = |replies_per_open: u32| {
            let is_expected = |number: &u32| {
                if number.is_multiple_of(replies_per_open) {
                    lifetimes.note_open(Time::ZERO);
                }
                lifetimes.expects_open(Time::ZERO)
            };
            (0..1000).filter(is_expected).count()
        };
        assert_eq!([100, 1].map(expected), [40, 1000]);
        assert!(!lifetimes.expects_open(Time::ZERO + OPEN_TIMEOUT));
    }
}
