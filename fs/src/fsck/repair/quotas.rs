//! Makes the quota records and the ledgers agree with the repaired inodes.

use std::collections::{BTreeMap, BTreeSet};

use blockstore::{Offset, PAGE};
use lockservice::SessionId;

use super::{
    action::Action,
    apply::Stage,
    planner::{Planner, is_zero},
};
use crate::{
    disk::slots,
    error::Error,
    features,
    layout::{
        bitmap::Bitmap,
        features::Features,
        geometry::InodeNo,
        inode::FileType,
        quota::{
            ID_LIMIT, INDEX_LOCK, LEDGER_PAGES, LedgerPage, QuotaId, QuotaRecord, Usage,
            index_address, ledger_address,
        },
        text::TextPage,
    },
};

/// The writer of a ledger page that the repair creates. No session has this number.
const NO_SESSION: SessionId = SessionId(u64::MAX);

type Records = BTreeMap<QuotaId, QuotaRecord>;

impl Planner {
    /// Corrects the quota numbers of inodes, and adds the quota pages that change to `stage`.
    pub(super) async fn repair_quotas(&mut self, stage: &mut Stage) -> Result<(), Error> {
        let is_enabled = features::read(&self.disk).await?.contains(Features::QUOTAS);
        let is_invalid = |number| number != 0 && !(is_enabled && QuotaId::new(number).is_some());
        let invalid = self.nodes.iter().filter(|(_, node)| is_invalid(node.quota));
        for ino in invalid.map(|(ino, _)| *ino).collect::<Vec<_>>() {
            self.set_quota(ino, 0).await?;
        }
        if !is_enabled {
            return Ok(());
        }
        let mut records = self.repair_records(stage).await?;
        self.repair_quota_trees(&records).await?;
        for quota in self.repair_ledgers(stage).await? {
            let Some(record) = records.get_mut(&quota) else { continue };
            // The ceilings refer to the old usage. Mounts compute new ones.
            record.grants.clear();
            stage.blocks.insert(quota.address(), record.encode().bytes().to_vec());
            stage.locks.push(quota.lock());
            self.actions.push(Action::CorrectInode { ino: record.root, what: "quota usage" });
        }
        Ok(())
    }

    async fn set_quota(&mut self, ino: InodeNo, number: u32) -> Result<(), Error> {
        self.edit(ino).await?.quota = number;
        self.nodes.entry(ino).and_modify(|node| node.quota = number);
        self.actions.push(Action::CorrectInode { ino, what: "quota" });
        Ok(())
    }

    /// Removes the records that are damaged or have lost their directory. Returns the others.
    async fn repair_records(&mut self, stage: &mut Stage) -> Result<Records, Error> {
        let stored = Bitmap::decode(&self.disk.read(index_address(), PAGE).await?).ok();
        let stored = stored.filter(|index| !index.is_blank());
        let numbers: Vec<u32> = match &stored {
            Some(index) => index.ones().collect(),
            None => (1..ID_LIMIT).collect(),
        };
        let mut records = Records::new();
        let mut index = Bitmap::blank();
        for quota in numbers.into_iter().filter_map(QuotaId::new) {
            let page = self.disk.read(quota.address(), PAGE).await?;
            let has_directory = |record: &QuotaRecord| {
                let root = self.nodes.get(&record.root);
                root.is_some_and(|it| it.kind == FileType::Directory && it.quota == quota.get())
            };
            match TextPage::decode(&page).and_then(|page| QuotaRecord::decode(&page)) {
                Ok(Some(record)) if has_directory(&record) => {
                    index.put(quota.get(), true);
                    records.insert(quota, record);
                }
                Ok(None) if stored.is_none() => {}
                _ => {
                    stage.blocks.insert(quota.address(), TextPage::of(&[]).bytes().to_vec());
                    stage.locks.push(quota.lock());
                    self.actions.push(Action::RemoveQuota { number: quota.get() });
                }
            }
        }
        let page = Bitmap::decode(&self.disk.read(index_address(), PAGE).await?);
        if !page.is_ok_and(|stored| stored.ones().eq(index.ones())) {
            stage.blocks.insert(index_address(), index.bytes().to_vec());
            stage.locks.push(INDEX_LOCK);
            self.actions.push(Action::CorrectBitmap { at: index_address() });
        }
        Ok(records)
    }

    /// Gives each directory the quota of its parent, unless it is the top of a quota. Files keep
    /// their quota, because they may have links in several trees.
    async fn repair_quota_trees(&mut self, records: &Records) -> Result<(), Error> {
        let mut children: BTreeMap<InodeNo, Vec<InodeNo>> = BTreeMap::new();
        for (&ino, node) in &self.nodes {
            let is_named = ino != InodeNo::ROOT && !self.orphans.contains(&ino);
            if node.kind == FileType::Directory && is_named {
                let parent = self.edited.get(&ino).map_or(node.parent, |inode| inode.parent);
                children.entry(parent).or_default().push(ino);
            }
        }
        let record = |number| records.get(&QuotaId::new(number)?);
        let mut todo = vec![(InodeNo::ROOT, 0)];
        while let Some((ino, of_parent)) = todo.pop() {
            let own = self.nodes[&ino].quota;
            let right = match (record(own), record(of_parent)) {
                (Some(record), _) if record.root == ino => own,
                // The scan that sets an incomplete quota has not reached the directory.
                (None, parent) if parent.is_none_or(|parent| !parent.is_complete) => own,
                (_, parent) => parent.map_or(0, |_| of_parent),
            };
            if right != own {
                self.set_quota(ino, right).await?;
            }
            todo.extend(children.remove(&ino).into_iter().flatten().map(|child| (child, right)));
        }
        Ok(())
    }

    /// Clears damaged ledger pages, and adds what each sum lacks to the ledger of slot 0. Returns
    /// the quotas whose usage changes.
    async fn repair_ledgers(&mut self, stage: &mut Stage) -> Result<BTreeSet<QuotaId>, Error> {
        let mut missing: BTreeMap<QuotaId, Usage> = BTreeMap::new();
        for node in self.nodes.values() {
            let Some(quota) = QuotaId::new(node.quota) else { continue };
            let bytes = if node.kind == FileType::Regular { node.size } else { 0 };
            let sum = missing.entry(quota).or_default();
            *sum = *sum + Usage::of_bytes(bytes) + Usage::ONE_INODE;
        }
        let mut changed: BTreeMap<Offset, LedgerPage> = BTreeMap::new();
        let slots = slots::count(&*self.disk).await?;
        for number in 0..LEDGER_PAGES {
            let bytes = slots::read_ledger_pages(&*self.disk, number, slots).await?;
            let mut first = LedgerPage::new(NO_SESSION);
            for (slot, block) in (0..).zip(bytes.as_chunks::<{ PAGE as usize }>().0) {
                if is_zero(block) {
                    continue;
                }
                let at = ledger_address(number, slot);
                match TextPage::decode(block).and_then(|page| LedgerPage::decode(&page)) {
                    Ok(page) if page.is_blank() => {}
                    Ok(page) => {
                        for (quota, sum) in missing.iter_mut().filter(in_page(number)) {
                            *sum = *sum - page.get(*quota).used;
                        }
                        first = if slot == 0 { page } else { first };
                    }
                    Err(_) => {
                        changed.insert(at, LedgerPage::new(NO_SESSION));
                        self.actions.push(Action::ClearPage { at });
                    }
                }
            }
            missing.retain(|_, sum| *sum != Usage::ZERO);
            for (quota, sum) in missing.iter_mut().filter(in_page(number)) {
                let mut entry = first.get(*quota);
                entry.used = entry.used + *sum;
                first.put(*quota, entry);
                changed.insert(ledger_address(number, 0), first.clone());
            }
        }
        if !changed.is_empty() {
            self.actions.push(Action::CorrectLedgers);
        }
        stage.blocks.extend(changed.iter().map(|(at, page)| (*at, page.encode().bytes().to_vec())));
        Ok(missing.into_keys().collect())
    }
}

/// Selects the quotas whose entries are in ledger page `number`.
fn in_page(number: u32) -> impl Fn(&(&QuotaId, &mut Usage)) -> bool {
    move |(quota, _)| quota.ledger_page() == number
}
