//! How the model reacts to notifications. None carries attributes, or lowers the size.

use std::{
    pin::pin,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use async_trait::async_trait;
use fs::FileId;
use fuse::{
    Credentials, Ino, Invalidation, InvalidationTimeout, Process, SetAttributes, SetTime, SizeHint,
    StaleName, WalkedInode,
};
use futures_util::FutureExt as _;
use tokio::sync::{oneshot, watch};
use world::{Time, Wall};

use super::{Model, Stalls, pause, process};
use crate::{
    kernel_cache::kernel::{Abilities, Alias, Connection, LockHolder, Measurement, SizeProbe},
    kernel_cache::range::FileRange,
};

const DAEMON: u32 = 0;
const BLOCKED_AFTER: Duration = Duration::from_millis(45);

#[async_trait]
impl Connection for Model {
    fn abilities(&self) -> Abilities {
        self.step(|it| Abilities {
            drops_before_writing: it.writes_drop_pages,
            waits_for_write_back: true,
            has_large_folios: it.folio_order > 0,
            ..Abilities::default()
        })
    }

    fn can_end_long_lifetimes(&self) -> bool {
        true
    }

    async fn invalidate(
        &self,
        ino: Ino,
        what: Invalidation,
        timeout: Duration,
    ) -> Result<(), InvalidationTimeout> {
        what.started().store(true, Ordering::Relaxed);
        if ino == self.ino && self.step(|it| it.lacks_inode) {
            what.inode_missing().store(true, Ordering::Relaxed);
            return Ok(());
        }
        self.expire_attributes(ino);
        let stuck = self.step(|it| std::mem::take(&mut it.next_invalidation_takes));
        pause(stuck.min(timeout).as_millis() as u64).await;
        if stuck > timeout {
            return Err(InvalidationTimeout(ino));
        }
        if let Some((from, to)) = what.invalidated_pages().filter(|_| ino == self.ino) {
            // A notification goes on when the mount stops waiting for it.
            let kernel = self.this.upgrade().unwrap();
            let (running, done) = oneshot::channel::<()>();
            let mut dropped = Box::pin(async move {
                kernel.step(|it| it.blocked.push(what.started()));
                kernel.drop_pages(FileRange::new(from, to)).await;
                kernel.step(|it| it.blocked.retain(|flag| !Arc::ptr_eq(flag, &what.started())));
                drop(running);
            });
            if (&mut dropped).now_or_never().is_none() {
                self.mount.world.spawn("notification", dropped);
                done.await.unwrap_err();
            }
        }
        Ok(())
    }

    fn is_blocked(&self, what: &Invalidation) -> bool {
        self.step(|it| it.blocked.iter().any(|flag| Arc::ptr_eq(flag, &what.started())))
    }

    async fn invalidate_names(
        &self,
        _: Ino,
        names: Vec<StaleName>,
        _: Time,
    ) -> Result<(), InvalidationTimeout> {
        for stale in names {
            self.step(|it| it.names.remove(&stale.name[..]));
        }
        Ok(())
    }

    fn expire_attributes(&self, ino: Ino) {
        self.step(|it| {
            if ino == self.ino { it.expire() } else { it.directory_valid_until = Time::ZERO }
        });
    }

    async fn send_size_hint(&self, _: Ino, size: SizeHint, timeout: Duration) {
        self.step(|it| {
            if size.bytes > it.size {
                it.expire();
                it.size = size.bytes;
            }
        });
        let folio = size.free_page - size.free_page % self.folio_bytes();
        let _ = self.mount.world.until(self.now() + timeout, self.wait_for_folio(folio)).await;
    }

    async fn prune(&self, _: Vec<Ino>) {}

    async fn wait_for_queued_requests(&self) {}

    fn fail_truncation(&self, _: Ino) {}

    fn fail_io_if_saturated(&self) {}

    fn delays_requests(&self) -> bool {
        self.step(|it| it.delays_requests)
    }

    fn size_probe(self: Arc<Self>, _: Process, _: FileId) -> Box<dyn SizeProbe> {
        Box::new(self)
    }

    async fn set_atime(
        &self,
        _: WalkedInode,
        _: bool,
        atime: Wall,
        blocked: &watch::Sender<()>,
    ) -> bool {
        if self.step(|it| it.is_unreachable) {
            return false;
        }
        let mut lock = pin!(self.lock_inode());
        let _lock = loop {
            match self.mount.world.until(self.now() + BLOCKED_AFTER, &mut lock).await {
                Ok(lock) => break lock,
                Err(_) => blocked.send_replace(()),
            }
        };
        let set = SetAttributes { atime: Some(SetTime::At(atime)), ..SetAttributes::default() };
        self.set_attributes(DAEMON, set, Stalls::default()).await.is_ok()
    }

    fn take_alias(&self, _: &[u8]) -> Option<fuse::Result<Alias>> {
        None
    }

    fn is_daemon(&self, caller: Process) -> bool {
        caller == process(DAEMON)
    }

    async fn credentials(&self, process: Process) -> Option<Credentials> {
        self.step(|it| !it.hides_callers)
            .then(|| Credentials::of_user(process.caller().uid, Vec::new()))
    }

    async fn may_honour_set_id(&self, _: Process) -> bool {
        true
    }
}

#[async_trait]
impl SizeProbe for Arc<Model> {
    async fn measure(&mut self) -> Measurement {
        let measured = self.step(|it| match it.blocked_measurements.checked_sub(1) {
            Some(rest) => {
                it.blocked_measurements = rest;
                Measurement::Blocked
            }
            None => Measurement::Size(it.size),
        });
        if measured != Measurement::Blocked {
            pause(self.step(|it| std::mem::take(&mut it.stall_after_measuring))).await;
        }
        measured
    }

    fn refresh(&self, running: oneshot::Sender<()>) {
        let kernel = Self::clone(self);
        self.mount.world.spawn("statx", async move {
            kernel.fetch(None, process(DAEMON), Stalls::default()).await;
            drop(running);
        });
    }

    async fn find_lock_holder(&mut self) -> Option<LockHolder> {
        let kernel = Arc::downgrade(self);
        let holder = move || {
            let kernel = kernel.upgrade()?;
            let is_held = kernel.inode_lock.try_lock().is_err();
            is_held.then(|| kernel.step(|it| it.inode_locks))
        };
        let found = holder()?;
        Some(Box::new(move || holder() == Some(found)))
    }
}
