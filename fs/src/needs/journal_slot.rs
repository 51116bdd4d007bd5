//! Claims a journal slot: at the start, or at the first change of a mount that started read-only.

use std::sync::Arc;

use futures_util::future::try_join;
use lockservice::{Mode, Span};
use tokio::sync::Mutex;

use crate::{
    barrier::Barrier,
    context::Context,
    disk::slots,
    error::{Error, Refusal},
    features::VolumeFeatures,
    journal::JournalWriter,
    layout::{
        features::LOCK_KNOWS_FEATURES,
        geometry::{JOURNAL_SLOTS, MAX_JOURNAL_SLOTS, journal_lock},
    },
    mkfs,
    quota::Quotas,
    writeback::Writeback,
};

/// Makes a mount writable by claiming a journal slot.
pub(crate) struct JournalSlot {
    ctx: Arc<Context>,
    features: Arc<VolumeFeatures>,
    journal: Arc<JournalWriter>,
    writeback: Arc<Writeback>,
    barrier: Arc<Barrier>,
    quotas: Arc<Quotas>,
    /// Held while a mount that started read-only claims a slot.
    journal_slot_mutex: Mutex<()>,
}

impl JournalSlot {
    pub(crate) fn new(
        ctx: &Arc<Context>,
        features: &Arc<VolumeFeatures>,
        journal: &Arc<JournalWriter>,
        writeback: &Arc<Writeback>,
        barrier: &Arc<Barrier>,
        quotas: &Arc<Quotas>,
    ) -> Arc<Self> {
        Arc::new(Self {
            ctx: Arc::clone(ctx),
            features: Arc::clone(features),
            journal: Arc::clone(journal),
            writeback: Arc::clone(writeback),
            barrier: Arc::clone(barrier),
            quotas: Arc::clone(quotas),
            journal_slot_mutex: Mutex::default(),
        })
    }

    /// Claims a journal, unless this file system has one.
    pub(crate) async fn upgrade_to_writable(&self) -> Result<(), Error> {
        let _guard = self.journal_slot_mutex.lock().await;
        if self.journal.ring().is_none() {
            let superblock = mkfs::superblock(&self.ctx.disk).await?;
            self.claim(superblock.log_slots).await?;
        }
        Ok(())
    }

    /// Checks that the features allow writing, and starts a journal in a free slot. The volume was
    /// last seen to have `slots` of them.
    #[world::compile_once]
    pub(crate) async fn claim(&self, slots: u32) -> Result<(), Error> {
        let slot = self.lock_free_slot(slots).await?;
        // The features are read under the slot's lock, because the slot's previous holder may have
        // enabled quotas and left a ledger.
        if let Err(error) = self.features.check(true).await {
            self.ctx.locks.give_up(Span::one(journal_lock(slot))).await?;
            return Err(error);
        }
        self.barrier.acquire().await?;
        if self.journal.ring().is_none() {
            try_join(self.quotas.load_ledger(slot), self.writeback.start_intents(slot)).await?;
        }
        self.journal.start(slot).await
    }

    /// Locks a free slot, and adds slots to the volume if it has none.
    async fn lock_free_slot(&self, mut count: u32) -> Result<u32, Error> {
        loop {
            if let Some(slot) = slots::try_lock(&self.ctx.world, &*self.ctx.locks, count).await? {
                return Ok(slot);
            }
            // A repair holds this lock exclusively, and all slots.
            let connection = Span::one(LOCK_KNOWS_FEATURES);
            if !(JOURNAL_SLOTS..MAX_JOURNAL_SLOTS).contains(&count)
                || self.ctx.locks.try_acquire(connection, Mode::Shared).await?.is_none()
            {
                return Err(Refusal::NoJournalSlot { slots: count }.into());
            }
            count = self.features.add_journal_slots(count).await?;
        }
    }
}
