//! Checks the volume's feature bits at mount, and enables a feature at its first use.
//!
//! The bits in memory may be out of date, but only by lacking features that this program knows:
//! the mount's shared locks keep all others from being enabled. Reads need no bit, because each
//! inode says which structures it has. A change that needs a missing bit reads the superblock.

use std::sync::Arc;

use blockstore::{Durability, PAGE, VirtualDisk};
use bytes::Bytes;
use lockservice::{Mode, Span};
use tokio::sync::{Mutex, oneshot};

use crate::{
    context::{Context, owner::WeakOwner},
    error::{Error, Refusal},
    layout::{
        features::{Features, LOCK_SUPERBLOCK},
        geometry::{MAX_JOURNAL_SLOTS, SUPERBLOCK},
        superblock::{self, FORMAT_WITH_FEATURES},
    },
    txn::{Access, Stop, Tx, driver::Driver},
};

/// Reads the volume's features.
pub(crate) async fn read(disk: &Arc<dyn VirtualDisk>) -> Result<Features, Error> {
    Ok(superblock::features(&disk.read(SUPERBLOCK, PAGE).await?)?)
}

/// Fails if this program cannot read, or with `write` change, a volume with `features`.
pub(crate) fn check_supported(features: Features, write: bool) -> Result<(), Error> {
    let unknown = features.unsupported(write);
    if unknown == Features::NONE {
        return Ok(());
    }
    if features.contains(Features::RESTORING) {
        return Err(Refusal::Restoring.into());
    }
    Err(Refusal::UnknownFeatures(unknown).into())
}

impl Tx<'_> {
    /// Stops the attempt unless `feature` is known to be enabled. Only for attempts that
    /// [`VolumeFeatures::run_with_feature`] runs.
    pub(crate) fn require(&self, feature: Features) -> Result<(), Stop> {
        let enabled = self.ctx.features.lock().contains(feature);
        if enabled { Ok(()) } else { Err(Error::NotSupported.into()) }
    }
}

/// Reads the volume's features, and makes a mount's changes to the superblock.
pub(crate) struct VolumeFeatures {
    ctx: Arc<Context>,
    driver: Arc<Driver>,
    weak_self: WeakOwner<Self>,
    /// Held while the superblock is changed.
    superblock_mutex: Mutex<()>,
}

impl VolumeFeatures {
    pub(crate) fn new(ctx: &Arc<Context>, driver: &Arc<Driver>) -> Arc<Self> {
        ctx.new_owner(|weak_self| Self {
            ctx: Arc::clone(ctx),
            driver: Arc::clone(driver),
            weak_self,
            superblock_mutex: Mutex::default(),
        })
    }

    /// Takes the locks that block unknown features, then checks the features that are enabled.
    pub(crate) async fn check(&self, write: bool) -> Result<(), Error> {
        for span in Features::client_locks(write) {
            // Only a revert revokes one of these locks. The others stay until the session ends.
            drop(self.ctx.locks.acquire(span, span, Mode::Shared).await?);
        }
        let page = self.ctx.disk.read(SUPERBLOCK, PAGE).await?;
        let features = superblock::features(&page)?;
        *self.ctx.features.lock() = features;
        // A restore may have replaced the file system while the locks were awaited.
        if let Some(superblock) = superblock::Superblock::decode(&page)? {
            self.ctx.state.lock().hash_key = superblock.hash_key;
        }
        check_supported(features, write)
    }

    /// As `Driver::run`. If `op` [requires](Tx::require) `feature`, enables it and runs `op` again.
    pub(crate) async fn run_with_feature<T: Send>(
        &self,
        feature: Features,
        mut op: impl FnMut(&mut Tx<'_>) -> Result<T, Stop> + Send,
    ) -> Result<T, Error> {
        match self.driver.run_as(Access::Operation, &mut op).await {
            Err(Error::NotSupported) => {}
            result => return result,
        }
        match Box::pin(self.enable(feature)).await {
            Ok(()) => self.driver.run_as(Access::Operation, op).await,
            // An errno cannot carry the reason and the remedy.
            Err(Error::Refused(reason)) => {
                tracing::warn!(%feature, %reason, "cannot enable a volume feature");
                Err(Error::NotSupported)
            }
            Err(error) => Err(error),
        }
    }

    /// Implements [`crate::Fs::enable_features`].
    #[world::compile_once]
    pub(crate) async fn enable(&self, wanted: Features) -> Result<(), Error> {
        if !Features::KNOWN.contains(wanted) {
            return Err(Error::Invalid);
        }
        if !self.ctx.has_journal() {
            return Err(Error::ReadOnly);
        }
        let this = self.weak_self.upgrade().ok_or(Error::Closed)?;
        let (sender, receiver) = oneshot::channel();
        // A task of its own: the locks must not be released while a superblock write is in flight,
        // even if the caller is interrupted.
        self.ctx.world.spawn("enable features", async move {
            let _ = sender.send(this.enable_under_locks(wanted).await);
        });
        let deadline = self.ctx.new_deadline();
        let result = async { receiver.await.unwrap_or(Err(Error::Closed)) };
        self.ctx.with_deadline(deadline, "the superblock update", result).await
    }

    /// Doubles the journal slots if the volume still has `seen` of them. Returns the new number.
    pub(crate) async fn add_journal_slots(&self, seen: u32) -> Result<u32, Error> {
        self.check(true).await?;
        let this = self.weak_self.upgrade().ok_or(Error::Closed)?;
        let (sender, receiver) = oneshot::channel();
        // A task of its own, as in `enable_features`.
        self.ctx.world.spawn("add journal slots", async move {
            let _ = sender.send(this.add_slots_under_lock(seen).await);
        });
        receiver.await.unwrap_or(Err(Error::Closed))
    }

    async fn add_slots_under_lock(&self, seen: u32) -> Result<u32, Error> {
        self.enable_under_locks(Features::MANY_MOUNTS).await?;
        let _guard = self.superblock_mutex.lock().await;
        let span = Span::one(LOCK_SUPERBLOCK);
        let pin = self.ctx.locks.acquire(span, span, Mode::Exclusive).await?;
        let mut page = self.ctx.disk.read(SUPERBLOCK, PAGE).await?.to_vec();
        let mut slots = superblock::Superblock::decode(&page)?.map_or(seen, |it| it.log_slots);
        if slots == seen {
            slots = (seen * 2).min(MAX_JOURNAL_SLOTS);
            let features = superblock::features(&page)?;
            superblock::set_journal_slots(&mut page, slots);
            self.write_superblock(&page, features).await?;
            tracing::info!(slots, "added journal slots to the volume");
        }
        drop(pin);
        self.ctx.locks.give_up(span).await?;
        Ok(slots)
    }

    async fn enable_under_locks(&self, wanted: Features) -> Result<(), Error> {
        let _guard = self.superblock_mutex.lock().await;
        if self.ctx.features.lock().contains(wanted) {
            return Ok(());
        }
        let span = Span::one(LOCK_SUPERBLOCK);
        let pin = self.ctx.locks.acquire(span, span, Mode::Exclusive).await?;
        let updated = self.update_superblock(wanted).await;
        drop(pin);
        for name in wanted.locks().chain([LOCK_SUPERBLOCK]) {
            self.ctx.locks.give_up(Span::one(name)).await?;
        }
        *self.ctx.features.lock() = updated?;
        Ok(())
    }

    /// Adds `wanted` to the superblock, whose lock is held. Returns all enabled features.
    async fn update_superblock(&self, wanted: Features) -> Result<Features, Error> {
        let page = self.ctx.disk.read(SUPERBLOCK, PAGE).await?;
        let enabled = superblock::features(&page)?;
        let all = enabled.union(wanted);
        if all == enabled {
            return Ok(all);
        }
        let mut pins = Vec::new();
        for name in wanted.locks() {
            let pin = self.ctx.locks.try_acquire(Span::one(name), Mode::Exclusive).await?;
            pins.push(pin.ok_or(Refusal::ClientLacksFeature { feature: wanted, lock: name })?);
        }
        self.write_superblock(&page, all).await?;
        tracing::info!(features = %all, "enabled a volume feature");
        Ok(all)
    }

    async fn write_superblock(&self, page: &[u8], features: Features) -> Result<(), Error> {
        let sector =
            Bytes::copy_from_slice(&superblock::updated(page, FORMAT_WITH_FEATURES, features)?);
        self.ctx
            .retry_io(|| self.ctx.disk.write(SUPERBLOCK, vec![sector.clone()], Durability::Now))
            .await
    }
}
