//! Exchanges usage between mounts. Each mount writes only the ledger of its own journal slot, and
//! reads the others from the disk. A mount publishes its ledger before it gives up a quota's lock.

use blockstore::{PAGE, SECTOR, VirtualDisk};
use futures_util::future::try_join_all;
use lockservice::SessionId;

use crate::{
    disk::slots,
    error::Error,
    journal::Trim,
    layout::{
        Damaged,
        features::Features,
        geometry::journal_start,
        journal_header::JournalHeader,
        quota::{LEDGER_PAGES, LedgerEntry, LedgerPage, QuotaId, UsageBySlot, ledger_address},
        text::TextPage,
    },
    quota::{Quotas, state::ledger::Ledger},
    timing::RETRY_INTERVAL,
};

/// Reads page `number` of every ledger. The result is indexed by journal slot.
pub(super) async fn read_ledgers(
    disk: &dyn VirtualDisk,
    number: u32,
) -> Result<Vec<LedgerPage>, Error> {
    let bytes = slots::read_ledger_pages(disk, number, slots::count(disk).await?).await?;
    let decode = |page: &[u8; PAGE as usize]| LedgerPage::decode(&TextPage::decode(page)?);
    Ok(bytes
        .as_chunks::<{ PAGE as usize }>()
        .0
        .iter()
        .map(decode)
        .collect::<Result<_, Damaged>>()?)
}

/// Returns `session` if it no longer has a journal in `slot`.
pub(super) async fn ended_session(
    disk: &dyn VirtualDisk,
    slot: u32,
    session: SessionId,
) -> Result<Option<SessionId>, Error> {
    let header = JournalHeader::decode(&disk.read(journal_start(slot), SECTOR).await?)?;
    Ok(header.is_none_or(|header| header.session != session).then_some(session))
}

impl Quotas {
    /// Loads the ledger of `slot`, whose lock was taken before the features were read.
    pub(crate) async fn load_ledger(&self, slot: u32) -> Result<(), Error> {
        let mut ledger = Ledger::new(slot, self.ctx.locks.session());
        let pages =
            if self.ctx.features.lock().contains(Features::QUOTAS) { LEDGER_PAGES } else { 0 };
        let read = |number| async move {
            let page = async {
                let stored = self.ctx.disk.read(ledger_address(number, slot), PAGE).await?;
                let stored = TextPage::decode(&stored)?;
                Ok((number, LedgerPage::decode(&stored)?, stored))
            };
            match page.await {
                // Damage to a quota must not keep the volume from being mounted.
                Err(
                    error @ (Error::Damaged(_) | Error::Disk(blockstore::Error::Damaged { .. })),
                ) => {
                    tracing::error!(%error, "quota usage is wrong; fsck names the quotas to set again");
                    Ok(None)
                }
                result => result.map(Some),
            }
        };
        for (number, page, stored) in
            try_join_all((0..pages).map(read)).await?.into_iter().flatten()
        {
            ledger.load(number, stored, &page);
        }
        self.ctx.state.lock().journal.set_ledger(ledger);
        Ok(())
    }

    /// The usage of `quota` that each journal slot has published. While this mount holds the
    /// quota's lock exclusively, no other slot's actual usage is higher.
    pub(crate) async fn read_usage(&self, quota: QuotaId) -> Result<UsageBySlot, Error> {
        let durable_part =
            |entry: LedgerEntry| LedgerEntry { used: entry.used, ..LedgerEntry::default() };
        let mut ledgers = read_ledgers(&*self.ctx.disk, quota.ledger_page()).await?;
        let active =
            (0..).zip(&ledgers).filter(|(_, it)| it.get(quota) != durable_part(it.get(quota)));
        let checks = active.map(|(slot, page)| ended_session(&*self.ctx.disk, slot, page.session));
        let ended: Vec<SessionId> = try_join_all(checks).await?.into_iter().flatten().collect();
        if !ended.is_empty() {
            // A recovery since the first read may have turned unwritten bytes into used ones.
            ledgers = read_ledgers(&*self.ctx.disk, quota.ledger_page()).await?;
        }
        let mut usage = UsageBySlot::default();
        for (slot, page) in (0..).zip(&ledgers) {
            let entry = page.get(quota);
            if entry != LedgerEntry::default() {
                let has_ended = ended.contains(&page.session);
                usage.insert(slot, if has_ended { durable_part(entry) } else { entry });
            }
        }
        Ok(usage)
    }

    /// Whether another mount may be waiting for the usage after a reclaim. Clears that flag.
    pub(crate) fn take_reclaim_awaited(&self) -> bool {
        self.ctx.state.lock().journal.update_ledger(Ledger::take_reclaim_awaited)
    }

    /// Makes this mount's ledger readable on the disk. On a full disk this waits for space, as any
    /// revocation does.
    pub(crate) async fn publish_usage(&self) -> Result<(), Error> {
        {
            let mut state = self.ctx.state.lock();
            state.update_deleted_usage();
            state.journal.update_ledger(Ledger::expect_wait_for_reclaim);
        }
        while self.ctx.state.lock().journal.ledger_needs_commit() {
            match self.journal.commit().await {
                Ok(()) => break,
                Err(Error::NoSpace) => self.ctx.world.clock.sleep(RETRY_INTERVAL).await,
                Err(error) => return Err(error),
            }
        }
        if self.ctx.state.lock().journal.ledger_needs_checkpoint() {
            self.journal.checkpoint(Trim::IfWorthwhile).await?;
        }
        Ok(())
    }
}
