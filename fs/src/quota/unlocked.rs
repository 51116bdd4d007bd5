//! Lists the quotas of a volume from its disk alone, for monitoring. This needs no session and delays
//! no mount, but it misses what the mounts have not checkpointed yet.

use std::collections::{BTreeMap, BTreeSet};

use blockstore::{Offset, PAGE, VirtualDisk};

use crate::{
    error::Error,
    layout::{
        bitmap::Bitmap,
        dirpage::DirPage,
        geometry::{INODE_BYTES, InodeNo, MAX_CLASS},
        hash::NameHash,
        inode::{FileType, InodeBlock},
        quota::{LedgerEntry, QuotaId, QuotaRecord, UsageBySlot, index_address},
        text::TextPage,
    },
    quota::{
        Quota,
        usage::{ended_session, read_ledgers},
    },
};

/// The most components of a path. A concurrent rename can look like a cycle.
const MAX_DEPTH: usize = 256;
/// The most pages of one directory that are searched for names.
const MAX_SEARCHED_PAGES: usize = 4096;

/// Returns each quota with the path of its directory. A path is `None` if it has just changed, or
/// leads through a directory with several hundred thousand entries.
///
/// # Errors
/// If the disk fails, or the record or a ledger of a quota is damaged.
pub async fn list_unlocked(disk: &dyn VirtualDisk) -> Result<Vec<(Quota, Option<Vec<u8>>)>, Error> {
    let index = Bitmap::decode(&disk.read(index_address(), PAGE).await?)?;
    let ids: Vec<QuotaId> = index.ones().filter_map(QuotaId::new).collect();
    let mut by_page: BTreeMap<u32, Vec<QuotaId>> = BTreeMap::new();
    ids.into_iter().for_each(|id| by_page.entry(id.ledger_page()).or_default().push(id));
    let mut quotas = Vec::new();
    for (page, ids) in by_page {
        quotas.extend(read_quotas(disk, page, &ids).await?);
    }
    let names = find_names(disk, quotas.iter().map(|quota| quota.root).collect()).await?;
    Ok(quotas.into_iter().map(|quota| (quota, path(&names, quota.root))).collect())
}

/// Reads the quotas `ids`, whose usage is in ledger page `number`.
async fn read_quotas(
    disk: &dyn VirtualDisk,
    number: u32,
    ids: &[QuotaId],
) -> Result<Vec<Quota>, Error> {
    let mut usage = vec![UsageBySlot::default(); ids.len()];
    for (slot, ledger) in (0..).zip(read_ledgers(disk, number).await?) {
        if ids.iter().all(|id| ledger.get(*id) == LedgerEntry::default()) {
            continue;
        }
        let has_ended = ended_session(disk, slot, ledger.session).await?.is_some();
        for (id, usage) in ids.iter().zip(&mut usage) {
            let entry = ledger.get(*id);
            let durable = LedgerEntry { used: entry.used, ..LedgerEntry::default() };
            usage.insert(slot, if has_ended { durable } else { entry });
        }
    }
    let mut quotas = Vec::new();
    for (id, usage) in ids.iter().zip(&usage) {
        let page = TextPage::decode(&disk.read(id.address(), PAGE).await?)?;
        quotas.extend(QuotaRecord::decode(&page)?.map(|record| Quota::new(&record, usage)));
    }
    Ok(quotas)
}

/// The parent and the name of each directory.
type Names = BTreeMap<InodeNo, (InodeNo, Vec<u8>)>;

/// Finds the names of `directories` and of their ancestors. Each parent is searched once.
async fn find_names(disk: &dyn VirtualDisk, mut directories: Vec<InodeNo>) -> Result<Names, Error> {
    let mut inodes = BTreeMap::new();
    let mut children: BTreeMap<InodeNo, BTreeSet<InodeNo>> = BTreeMap::new();
    while let Some(ino) = directories.pop() {
        if !ino.is_valid() || inodes.contains_key(&ino) {
            continue;
        }
        let inode = InodeBlock::decode(&disk.read(ino.address(), INODE_BYTES).await?);
        let Ok(Some(inode)) = inode else { continue };
        if inode.file_type() != Some(FileType::Directory) {
            continue;
        }
        if ino != InodeNo::ROOT {
            children.entry(inode.parent).or_default().insert(ino);
            directories.push(inode.parent);
        }
        inodes.insert(ino, inode);
    }
    let mut names = Names::new();
    for (parent, wanted) in children {
        let Some(inode) = inodes.get(&parent) else { continue };
        for (ino, name) in search(disk, inode, wanted).await? {
            names.insert(ino, (parent, name));
        }
    }
    Ok(names)
}

/// Searches the pages of `directory` for the names of `wanted`.
async fn search(
    disk: &dyn VirtualDisk,
    directory: &InodeBlock,
    mut wanted: BTreeSet<InodeNo>,
) -> Result<Vec<(InodeNo, Vec<u8>)>, Error> {
    let (mut found, mut pages) = (Vec::new(), vec![(0_u8, 0_u64)]);
    for _ in 0..MAX_SEARCHED_PAGES {
        let Some((depth, prefix)) = pages.pop().filter(|_| !wanted.is_empty()) else { break };
        let Some(extent) = directory.extent(depth.into()) else { continue };
        let bytes = disk.read(Offset(extent.address().0 + prefix * PAGE), PAGE).await?;
        let Ok(page) = DirPage::decode(&bytes) else { continue };
        if page.is_split() && depth < MAX_CLASS {
            pages.extend([(depth + 1, 2 * prefix + 1), (depth + 1, 2 * prefix)]);
        }
        for entry in page.entries_from(NameHash(0)).filter(|entry| wanted.remove(&entry.inode)) {
            found.push((entry.inode, entry.name.to_vec()));
        }
    }
    Ok(found)
}

fn path(names: &Names, mut ino: InodeNo) -> Option<Vec<u8>> {
    let mut components = Vec::new();
    while ino != InodeNo::ROOT {
        let (parent, name) = names.get(&ino).filter(|_| components.len() < MAX_DEPTH)?;
        components.push(name.as_slice());
        ino = *parent;
    }
    components.reverse();
    Some([b"/".to_vec(), components.join(&b'/')].concat())
}
