//! The quota pass of a check: compares the ledgers with the inodes, and each quota with its tree.
//!
//! The pass needs no quota lock. A ledger is checkpointed together with the inodes that changed it,
//! and the check holds the locks of all inodes.

use std::collections::BTreeMap;

use blockstore::{Offset, PAGE};

use super::{Check, Finding, inode_bit};
use crate::{
    disk::slots,
    error::Error,
    features,
    layout::{
        Damaged,
        bitmap::Bitmap,
        features::Features,
        geometry::InodeNo,
        inode::{FileType, Inode},
        quota::{
            Charge, LEDGER_PAGES, LedgerPage, QuotaId, QuotaRecord, Usage, index_address,
            ledger_address,
        },
        text::TextPage,
    },
};

const WRONG_USAGE: &str = "the recorded usage of its quota differs from its files: \
                           run `plumeria quota rm`, then `plumeria quota set`";
const WRONG_TREE: &str = "its quota differs from that of its parent: \
                          run `plumeria quota rm`, then `plumeria quota set`";

/// What the inode pass collects for the quota pass.
#[derive(Default)]
pub(super) struct Charges {
    /// The usage of each quota number, and one inode that has the number.
    usage: BTreeMap<QuotaId, (Usage, InodeNo)>,
    directories: BTreeMap<InodeNo, QuotaId>,
    /// Inodes whose quota number is out of range.
    invalid: Vec<InodeNo>,
}

impl Charges {
    pub(super) fn add(&mut self, ino: InodeNo, inode: &Inode) {
        let Some(charge) = Charge::of(inode, inode.size) else {
            return self.invalid.extend(inode.has_quota_number().then_some(ino));
        };
        let (usage, _) = self.usage.entry(charge.quota).or_insert((Usage::ZERO, ino));
        *usage = *usage + charge.usage();
        if inode.file_type() == Some(FileType::Directory) {
            self.directories.insert(ino, charge.quota);
        }
    }
}

impl Check<'_> {
    pub(super) async fn quotas(&mut self) -> Result<(), Error> {
        let Charges { usage, directories, invalid } = std::mem::take(&mut self.charges);
        for ino in invalid {
            self.report.add(Finding::BadInode { ino, what: "inode: invalid quota number" });
        }
        if !features::read(&self.disk).await?.contains(Features::QUOTAS) {
            for (_, ino) in usage.into_values() {
                let what = "inode: uses a feature that the superblock does not list";
                self.report.add(Finding::BadInode { ino, what });
            }
            return Ok(());
        }
        let records = self.quota_records().await?;
        let ledgers = self.ledger_totals().await?;
        let recorded = |quota| ledgers.get(quota).copied().unwrap_or_default();
        for (quota, record) in &records {
            if directories.get(&record.root) != Some(quota) {
                let what = "quota record: its directory does not have the quota";
                self.report.add(Finding::BadBlock { at: quota.address(), what });
            } else if usage.get(quota).map(|(counted, _)| *counted) != Some(recorded(quota)) {
                self.report.add(Finding::BadDirectory { ino: record.root, what: WRONG_USAGE });
            }
        }
        // The usage of a removed quota only keeps its number from being reused.
        for (quota, (_, ino)) in &usage {
            if !records.contains_key(quota) && recorded(quota) == Usage::ZERO {
                let what = "inode: has a quota number that is free";
                self.report.add(Finding::BadInode { ino: *ino, what });
            }
        }
        self.check_quota_trees(&records, &directories);
        Ok(())
    }

    /// Only directories are compared with their parents. A file may have links in several trees.
    fn check_quota_trees(
        &mut self,
        records: &BTreeMap<QuotaId, QuotaRecord>,
        directories: &BTreeMap<InodeNo, QuotaId>,
    ) {
        let record_of = |dir| records.get(directories.get(dir)?);
        let is_named =
            |ino| inode_bit(ino).and_then(|it| self.nodes.get(it)).is_some_and(|it| !it.orphan);
        for (ino, node) in self.directories.iter().filter(|(ino, _)| is_named(**ino)) {
            let is_consistent = match (record_of(ino), record_of(&node.parent)) {
                (Some(own), _) if own.root == *ino => true,
                (Some(own), parent) => parent.is_some_and(|parent| parent.root == own.root),
                (None, parent) => parent.is_none_or(|parent| !parent.is_complete),
            };
            if !is_consistent {
                self.report.add(Finding::BadDirectory { ino: *ino, what: WRONG_TREE });
            }
        }
    }

    async fn quota_records(&mut self) -> Result<BTreeMap<QuotaId, QuotaRecord>, Error> {
        let index = Bitmap::decode(&self.disk.read(index_address(), PAGE).await?);
        let index = self.bitmap(index_address(), index);
        let numbers: Vec<u32> = index.ones().collect();
        let mut records = BTreeMap::new();
        for quota in numbers.into_iter().filter_map(QuotaId::new) {
            let bytes = self.disk.read(quota.address(), PAGE).await?;
            let record = TextPage::decode(&bytes).and_then(|page| QuotaRecord::decode(&page));
            // An empty record belongs to a quota that was removed after the index was read.
            let record = self.undamaged(quota.address(), record).flatten();
            records.extend(record.map(|record| (quota, record)));
        }
        Ok(records)
    }

    async fn ledger_totals(&mut self) -> Result<BTreeMap<QuotaId, Usage>, Error> {
        let mut totals: BTreeMap<QuotaId, Usage> = BTreeMap::new();
        let slots = slots::count(&*self.disk).await?;
        for number in 0..LEDGER_PAGES {
            let bytes = slots::read_ledger_pages(&*self.disk, number, slots).await?;
            for (slot, block) in (0..).zip(bytes.as_chunks::<{ PAGE as usize }>().0) {
                let page = TextPage::decode(block).and_then(|page| LedgerPage::decode(&page));
                let page = self.undamaged(ledger_address(number, slot), page);
                let Some(page) = page.filter(|page| !page.is_blank()) else { continue };
                for quota in QuotaId::in_ledger_page(number) {
                    let total = totals.entry(quota).or_default();
                    *total = *total + page.get(quota).used;
                }
            }
        }
        Ok(totals)
    }

    fn undamaged<T>(&mut self, at: Offset, decoded: Result<T, Damaged>) -> Option<T> {
        decoded.map_err(|Damaged(what)| self.report.add(Finding::BadBlock { at, what })).ok()
    }
}
