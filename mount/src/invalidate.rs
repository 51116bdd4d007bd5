//! Making the kernel forget, when the file system says so. Why and when is the file system's business.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use async_trait::async_trait;
use fuse::{Ino, Notifier, Stale};
use futures_util::{StreamExt, pin_mut, stream};
use parking_lot::Mutex;
use world::World;

use crate::{
    in_flight::{ALL, Flights, Range, around},
    lookups::Known,
    names::Names,
    size_hints::Sizes,
    convert::ino_out,
};

/// How long one invalidation may take. A page is held by a request that is being answered, and each
/// request is answered, if need be with EIO, well before this.
const PATIENCE: Duration = Duration::from_secs(180);
/// How long a READ or WRITE that is being answered may take before it is taken for one that waits for the lock
/// which is on its way out.
const WAITS: Duration = fs::HELD_BACK.saturating_mul(2);
/// How long the kernel may take to make an inode of which it was told, and how often it is asked meanwhile.
const ARRIVAL: Duration = Duration::from_secs(2);
const AGAIN: Duration = Duration::from_millis(1);
/// Invalidations under way at once, when all is forgotten.
const ABREAST: usize = 256;

pub(crate) struct Kernel {
    pub(crate) world: World,
    pub(crate) flights: Arc<Flights>,
    pub(crate) sizes: Arc<Sizes>,
    pub(crate) notifier: Notifier,
    pub(crate) known: Arc<Known>,
    pub(crate) names: Arc<Mutex<Names>>,
}

impl Kernel {
    async fn pages(&self, ino: Ino, size: fs::SizeNow<'_>) {
        let flying = self.flights.within(ino, ALL);
        self.sizes.tell(&self.notifier, ino, size, &flying).await;
        for rest in around(ALL, &flying) {
            self.forget(ino, rest).await;
        }
        if flying.is_empty() {
            return;
        }
        // What was computed before this and not sent yet is sent after it. The rest waits, or is slow and
        // will be seen by the file system to have slipped in, which then asks again.
        if let Err(stuck) = self.notifier.forget(ino, Stale::attributes(), PATIENCE).await {
            tracing::error!(%stuck, "attributes may be stale: unmount and mount again");
        }
        for (id, range) in flying {
            if !self.flights.taint(ino, id) {
                self.forget(ino, range).await;
            }
        }
    }

    /// The kernel makes an inode only when the process that has looked it up runs again, and then with the attributes of that
    /// answer. So one that it has not, and has not given back, is waited for.
    async fn forget(&self, ino: Ino, range: Range) {
        let clock = &self.world.clock;
        let end = clock.now() + ARRIVAL;
        loop {
            let stale = Stale::pages(range.0, range.1);
            let missed = stale.missed();
            self.forget_once(ino, stale).await;
            if !missed.load(Ordering::Relaxed) || !self.known.has(ino) {
                return;
            }
            if clock.now() >= end {
                tracing::warn!(?ino, "the kernel has not taken an answer: attributes may be stale");
                return;
            }
            clock.sleep(AGAIN).await;
        }
    }

    async fn forget_once(&self, ino: Ino, stale: Stale) {
        let clock = &self.world.clock;
        let start = clock.now();
        let begun = stale.begun();
        let forgotten = self.notifier.forget(ino, stale, PATIENCE);
        pin_mut!(forgotten);
        loop {
            match self.world.until(clock.now() + WAITS, &mut forgotten).await {
                Ok(Ok(())) => return,
                Ok(Err(stuck)) => {
                    tracing::error!(%stuck, "pages may be stale: unmount and mount again");
                    return;
                }
                // One that came in meanwhile holds a page and waits: the rest follows when it is answered.
                Err(_)
                    if begun.load(Ordering::Relaxed)
                        && self.flights.taint_since(ino, clock.now() - WAITS) =>
                {
                    tracing::debug!(?ino, waited = ?clock.now().since(start), "a page is dropped later");
                    return;
                }
                Err(_) => {}
            }
        }
    }
}

#[async_trait]
impl fs::KernelCache for Kernel {
    async fn drop_pages(&self, ino: fs::InodeNo, size: fs::SizeNow<'_>) {
        // Also if it is not known: the answer that makes it so may be just under way.
        self.pages(ino_out(ino), size).await;
    }

    /// Only marks the directory. Removing a name needs the directory's kernel lock, whose holder may
    /// be waiting for this very revocation; the next path walk removes the changed names instead.
    async fn drop_names(&self, directory: fs::InodeNo) {
        self.names.lock().revoked(ino_out(directory), self.world.clock.now());
    }

    async fn drop_all(&self) {
        self.names.lock().all_revoked(self.world.clock.now());
        let all = self.known.all();
        stream::iter(all).for_each_concurrent(ABREAST, |ino| self.pages(ino, &|| None)).await;
    }
}
