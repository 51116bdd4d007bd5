//! Long lifetimes: the kernel may cache the names of files, and the attributes of closed ones, beyond
//! the lease (`docs/internals/kernel-caches.md#names`).
//!
//! Every path to such a file checks the permissions of its directory, whose attributes end with the
//! lease. An open file is used without a path, so an open ends its long lifetime.

use std::{
    collections::BTreeSet,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use fs::InodeNo;
use fuse::{Ino, Invalidation, InvalidationTimeout, StaleName};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use parking_lot::Mutex;
use world::{Time, World};

use crate::kernel_cache::{
    inodes::LookupCounts,
    kernel::{Kernel, Notifier},
    names::{Names, Record, Records, SHORT_LIFETIME},
    timing::REPLY_DELAY,
};

/// The time between two reviews of the long names. One may have to visit all records.
const REVIEW_INTERVAL: Duration = Duration::from_millis(500);
/// The most notifications that are queued at once when all long lifetimes end.
const MAX_CONCURRENT_EXPIRIES: usize = 256;

/// Decides whether replies get long lifetimes.
#[derive(Default)]
pub(crate) struct Lifetimes {
    is_suspended: AtomicBool,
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

/// Ends the long lifetimes of names that have lost what they need:
///
/// - the file's lock, because only a lookup makes the kernel fetch the owner before it checks it;
/// - a path to the mount, without which a changed name cannot be
///   [removed from a locked directory](super::names::walks).
pub(crate) async fn review_long_names(
    world: World,
    kernel: Weak<Kernel>,
    names: Arc<Mutex<Names>>,
) {
    loop {
        world.clock.sleep(REVIEW_INTERVAL).await;
        let Some(kernel) = kernel.upgrade() else { return };
        let Some(notifier) = kernel.notifier.get().cloned() else { continue };
        if !notifier.can_end_long_lifetimes() {
            let expiry = Expiry { world: &world, notifier: &notifier, names: &names };
            // After a timeout, the remaining names are found again.
            let _ = expiry.expire_long_names(world.clock.now() + SHORT_LIFETIME).await;
        }
        let files = std::mem::take(&mut names.lock().revoked_files);
        if files.is_empty() {
            continue;
        }
        let deadline = world.clock.now() + kernel.invalidate_timeout;
        let names = Arc::clone(&names);
        let world = world.clone();
        // A locked directory must not delay the next review.
        world.clone().spawn("expire names of revoked files", async move {
            let expiry = Expiry { world: &world, notifier: &notifier, names: &names };
            if expiry.expire_names_of(&files, deadline).await.is_err() {
                names.lock().revoked_files.extend(files);
            }
        });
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
        self.expire_all(directories, deadline).await
    }

    /// Expires the long names that `files` have now.
    async fn expire_names_of(
        &self,
        files: &BTreeSet<InodeNo>,
        deadline: Time,
    ) -> Result<(), InvalidationTimeout> {
        let began = self.world.clock.now();
        let is_due = |record: &Record| {
            record.replied <= began && record.target.entry().is_some_and(|it| files.contains(&it.0))
        };
        // A rename can move a name away from its notification.
        loop {
            let directories = self.names.lock().select_long_names(self.world.clock.now(), is_due);
            if directories.is_empty() {
                return Ok(());
            }
            self.expire_all(directories, deadline).await?;
        }
    }

    async fn expire_all(
        &self,
        directories: Vec<(Ino, Records)>,
        deadline: Time,
    ) -> Result<(), InvalidationTimeout> {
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
