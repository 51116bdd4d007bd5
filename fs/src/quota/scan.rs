//! Charges an existing tree to a new quota. The scan is a series of ordinary transactions, so it
//! can be interrupted and repeated.
//!
//! Charging an inode that another mount holds is much slower than creating one. The scan therefore
//! lists the tree first and charges the listed files afterwards, so a growing tree adds no work.

use lockservice::Mode;

use crate::{
    error::Refusal,
    layout::{
        geometry::InodeNo,
        hash::NameHash,
        inode::FileType,
        quota::{QuotaId, QuotaRecord},
    },
    quota::{Quotas, SetError},
    txn::{Stop, Tx},
};

/// The most directory entries that one transaction lists.
const LIST_BATCH: usize = 4096;
/// The most inodes that one transaction charges.
const CHARGE_BATCH: usize = 256;
/// Limits the memory for files that are listed but not yet charged, to 32 MiB.
const MAX_LISTED_FILES: usize = 1 << 20;

/// A directory entry as it was listed. It may have been removed since.
#[derive(Clone, Copy)]
struct ScannedEntry {
    dir: InodeNo,
    hash: NameHash,
    ino: InodeNo,
    is_directory: bool,
}

/// The directories that one transaction has charged or refused.
#[derive(Default)]
struct Charged {
    directories: Vec<InodeNo>,
    /// A directory that has another quota.
    nested: Option<InodeNo>,
}

impl Quotas {
    /// Charges each directory before it lists that directory. A new inode in a charged directory is
    /// charged when it is created, so one pass suffices.
    pub(super) async fn scan_tree(
        &self,
        quota: QuotaId,
        root: InodeNo,
        progress: &mut (impl FnMut(u64) + Send),
    ) -> Result<(), SetError> {
        let mut pending = vec![(root, NameHash(0))];
        let mut files = Vec::new();
        while let Some((dir, from)) = pending.pop() {
            let entries =
                self.driver.run(|tx| tx.scan_entries(quota, dir, from, LIST_BATCH)).await?;
            let last = entries.get(LIST_BATCH - 1).filter(|last| last.hash < NameHash::LAST);
            pending.extend(last.map(|last| (dir, NameHash(last.hash.0 + 1))));
            let (directories, others): (Vec<_>, Vec<_>) =
                entries.into_iter().partition(|entry| entry.is_directory);
            let charged = self.charge_entries(quota, root, directories, progress).await?;
            pending.extend(charged.into_iter().map(|dir| (dir, NameHash(0))));
            files.extend(others);
            if pending.is_empty() || files.len() + LIST_BATCH > MAX_LISTED_FILES {
                self.charge_entries(quota, root, std::mem::take(&mut files), progress).await?;
            }
        }
        Ok(())
    }

    /// Charges `entries` in inode order, in which locks move as ranges. Returns the directories.
    async fn charge_entries(
        &self,
        quota: QuotaId,
        root: InodeNo,
        mut entries: Vec<ScannedEntry>,
        progress: &mut (impl FnMut(u64) + Send),
    ) -> Result<Vec<InodeNo>, SetError> {
        entries.sort_unstable_by_key(|entry| entry.ino);
        let mut directories = Vec::new();
        for batch in entries.chunks(CHARGE_BATCH) {
            let inos: Vec<InodeNo> = batch.iter().map(|entry| entry.ino).collect();
            self.prefetcher.fetch_inodes(&inos, Mode::Exclusive).await?;
            let charged = self.driver.run(|tx| tx.charge_batch(quota, root, batch)).await?;
            if let Some(nested) = charged.nested {
                return Err(SetError::Nested(nested));
            }
            directories.extend(charged.directories);
            progress(batch.len() as u64);
        }
        Ok(directories)
    }
}

impl Tx<'_> {
    /// The record of the quota that a scan of `root` works for.
    pub(super) fn scanned_quota(
        &mut self,
        quota: QuotaId,
        root: InodeNo,
    ) -> Result<QuotaRecord, Stop> {
        let record = self.quota_record(quota)?.filter(|record| record.root == root);
        Ok(record.ok_or(Refusal::QuotaRemovedDuringScan)?)
    }

    /// Up to `max` entries of `dir`. There are none if the directory was removed.
    fn scan_entries(
        &mut self,
        quota: QuotaId,
        dir: InodeNo,
        mut from: NameHash,
        max: usize,
    ) -> Result<Vec<ScannedEntry>, Stop> {
        let inode = self.inode(dir)?;
        if inode.file_type() != Some(FileType::Directory) || inode.quota != quota.get() {
            return Ok(Vec::new());
        }
        let entries = self.list(dir, &mut from, max)?.into_iter().map(|entry| ScannedEntry {
            dir,
            hash: entry.hash,
            ino: entry.ino,
            is_directory: entry.kind == FileType::Directory,
        });
        Ok(entries.collect())
    }

    fn charge_batch(
        &mut self,
        quota: QuotaId,
        root: InodeNo,
        entries: &[ScannedEntry],
    ) -> Result<Charged, Stop> {
        self.scanned_quota(quota, root)?;
        let mut charged = Charged::default();
        for entry in entries {
            // A rename has charged the file, and a deleted inode may be in use outside the tree.
            let current = self.scan_entries(quota, entry.dir, entry.hash, 1)?;
            let Some(current) = current.first().filter(|it| it.ino == entry.ino) else { continue };
            // A file with a hard link in the tree of another quota stays charged to that one.
            let owner = self.adopt(entry.ino, quota)?;
            if current.is_directory && owner == quota {
                charged.directories.push(entry.ino);
            } else if current.is_directory {
                charged.nested = Some(entry.ino);
            }
        }
        Ok(charged)
    }
}
