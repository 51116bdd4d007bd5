//! The appends that this mount performs for others. Each appender sends one at a time, and is
//! identified by its journal slot.

use std::collections::BTreeMap;

use blockstore::Offset;
use lockservice::Span;

use crate::{
    bug::Bug,
    layout::{
        geometry::InodeNo,
        receipt::{AppendId, Receipt},
    },
};

/// The result of a forwarded append.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Outcome {
    /// The record is durable at `offset`. `is_busy` means that the holder's own programs kept
    /// appending meanwhile.
    Appended { offset: u64, is_busy: bool },
    /// Nothing was appended, because the lock is on its way to or from another mount.
    Moving,
    /// Nothing was appended, and the appender needs the lock.
    Refused,
    /// The record could not be made durable. It may still reach the file.
    Failed { is_disk_full: bool },
}

/// What to do with a request that has arrived.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Arrival {
    /// Perform it, then call [`ServedAppends::finish`].
    New,
    /// A duplicate of a finished request.
    Repeated(Outcome),
    /// The appender has stopped waiting for it.
    Outdated,
}

/// How far the receipt of a record in the cache has got.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ReceiptStage {
    /// The inode does not cover the record yet.
    Waiting,
    /// The next commit makes the record and the receipt durable.
    Journaled,
    /// The record could not be written back, and has left the cache.
    Dropped,
}

/// An append that is in the cache and not answered yet.
struct Applied {
    ino: InodeNo,
    /// The disk address of the receipt.
    at: Offset,
    receipt: Receipt,
    stage: ReceiptStage,
    /// The kernel may still have the file's earlier size.
    is_invalidating: bool,
}

#[derive(Default)]
pub(crate) struct ServedAppends {
    /// The latest request from each slot, with its outcome once it has finished.
    latest: BTreeMap<u32, (AppendId, Option<Outcome>)>,
    applied: BTreeMap<u32, Applied>,
    /// The number of appends by this mount's own programs.
    pub own_appends: u64,
}

impl ServedAppends {
    /// Registers a request. Returns `None` while another one from `slot` is in progress.
    pub(crate) fn begin(&mut self, slot: u32, id: AppendId) -> Option<Arrival> {
        match self.latest.get(&slot) {
            Some((latest, _)) if *latest > id => return Some(Arrival::Outdated),
            Some((_, None)) => return None,
            Some((latest, Some(outcome)))
                if *latest == id && !Bug::AppendDuplicate.is_enabled() =>
            {
                return Some(Arrival::Repeated(*outcome));
            }
            Some(_) | None => {}
        }
        self.latest.insert(slot, (id, None));
        Some(Arrival::New)
    }

    /// Records that the record from `slot` is in the cache. `at` is the disk address of `receipt`.
    pub(crate) fn on_applied(&mut self, slot: u32, ino: InodeNo, at: Offset, receipt: Receipt) {
        let stage = ReceiptStage::Waiting;
        self.applied.insert(slot, Applied { ino, at, receipt, stage, is_invalidating: true });
    }

    pub(crate) fn on_invalidated(&mut self, slot: u32) {
        if let Some(applied) = self.applied.get_mut(&slot) {
            applied.is_invalidating = false;
        }
    }

    /// Whether the kernel may lack a record of a file under `span`. No other mount may read the
    /// file meanwhile.
    pub(crate) fn is_invalidating(&self, span: Span) -> bool {
        self.applied.values().any(|it| it.is_invalidating && span.contains(it.ino.lock()))
    }

    pub(crate) fn take_receipts(
        &mut self,
        ino: InodeNo,
        is_settled: impl Fn(u64) -> bool,
    ) -> Vec<(Offset, Receipt)> {
        let mut receipts = Vec::new();
        for applied in self.waiting(ino).filter(|it| is_settled(it.receipt.offset)) {
            applied.stage = ReceiptStage::Journaled;
            receipts.extend(
                (!Bug::AppendNoReceipt.is_enabled()).then_some((applied.at, applied.receipt)),
            );
        }
        receipts
    }

    /// Records that `ino` has left the cache with any dirty data.
    pub(crate) fn on_dropped(&mut self, ino: InodeNo) {
        self.waiting(ino).for_each(|applied| applied.stage = ReceiptStage::Dropped);
    }

    fn waiting(&mut self, ino: InodeNo) -> impl Iterator<Item = &mut Applied> {
        let applied = self.applied.values_mut();
        applied.filter(move |it| it.ino == ino && it.stage == ReceiptStage::Waiting)
    }

    pub(crate) fn stage(&self, slot: u32) -> Option<ReceiptStage> {
        self.applied.get(&slot).map(|applied| applied.stage)
    }

    pub(crate) fn finish(&mut self, slot: u32, outcome: Outcome) {
        self.applied.remove(&slot);
        if let Some((_, result)) = self.latest.get_mut(&slot) {
            *result = Some(outcome);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SLOT: u32 = 3;

    const fn id(grant: u64, sequence: u64) -> AppendId {
        AppendId { grant, sequence }
    }

    #[test]
    fn duplicate_append_gets_the_first_outcome() {
        let mut served = ServedAppends::default();
        assert_eq!(served.begin(SLOT, id(5, 9)), Some(Arrival::New));
        assert_eq!(served.begin(SLOT, id(5, 9)), None);
        served.finish(SLOT, Outcome::Refused);
        assert_eq!(served.begin(SLOT, id(5, 9)), Some(Arrival::Repeated(Outcome::Refused)));
        assert_eq!(served.begin(SLOT, id(6, 1)), Some(Arrival::New));
        assert_eq!(served.begin(SLOT, id(5, 10)), Some(Arrival::Outdated));
    }

    #[test]
    fn receipt_is_taken_once_its_record_is_settled() {
        let mut served = ServedAppends::default();
        let ino = InodeNo(7);
        let receipt = Receipt { id: id(1, 1), offset: 100 };
        served.on_applied(SLOT, ino, Offset(0), receipt);
        assert_eq!(served.take_receipts(ino, |offset| offset < 100), []);
        assert_eq!(served.take_receipts(InodeNo(8), |_| true), []);
        assert_eq!(served.take_receipts(ino, |offset| offset < 101), [(Offset(0), receipt)]);
        served.on_dropped(ino);
        assert_eq!(served.stage(SLOT), Some(ReceiptStage::Journaled));
    }
}
