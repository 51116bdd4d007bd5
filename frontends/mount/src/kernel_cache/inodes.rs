//! The inodes that the kernel references, with their lookup counts and what it has cached of them.
//! The counts tell an invalidation whether the kernel should have an inode, and list the inodes to
//! invalidate after a lost lease.

pub(crate) mod aliases;
pub(crate) mod cached_file;
pub(crate) mod known_rights;
mod sharing;

use std::sync::atomic::{AtomicU64, Ordering};

use fs::{FileId, InodeMap, InodeNo};
use fuse::Ino;
use parking_lot::Mutex;
use tokio::sync::Notify;
use world::Time;

use crate::{
    bug::Bug,
    kernel_cache::{
        inodes::{
            aliases::Aliases,
            cached_file::{CachedFile, RangeId, RangeState},
            known_rights::KnownRights,
            sharing::Sharing,
        },
        range::FileRange,
    },
    saved::SavedInode,
    sessions::KnownFiles,
};

/// Approximate bytes of memory for the invalid ranges of an inode. Most files that were read have one.
const RANGES_COST: u64 = 48;
/// The most inodes that one call of [`LookupCounts::select_unused`] visits.
const MAX_VISITS: u64 = 1 << 18;

/// The inodes that the kernel references, by inode number.
#[derive(Default)]
pub(crate) struct LookupCounts {
    inodes: Mutex<InodeMap<CachedInode>>,
    /// The root needs no lookup, so it is not among `inodes`.
    root_rights: Mutex<KnownRights>,
    /// The inode number at which [`LookupCounts::select_unused`] continues.
    hand: AtomicU64,
    next_range: AtomicU64,
    /// Signalled when an invalid range is removed, or a READ has lowered the kernel's size.
    pub(crate) changed: Notify,
}

#[derive(Default)]
pub(crate) struct CachedInode {
    lookups: u64,
    /// The generation in the latest reply for this inode number.
    pub(crate) generation: u64,
    /// The count may include earlier files with this number. An old name keeps such an inode in the
    /// kernel, where no notification reaches it, and a FORGET does not say which one has gone.
    pub(crate) has_older_generations: bool,
    /// Whether the kernel has read pages; see [`LookupCounts::has_read`].
    read: bool,
    /// Whether there was a lookup since [`LookupCounts::select_unused`] visited the inode.
    referenced: bool,
    handles: u64,
    /// Whether the file is open, and a read or a seek may use the kernel's size.
    pub(crate) uses_size: bool,
    /// Whether the kernel may cache the attributes [beyond the lease](crate::kernel_cache::lifetimes).
    pub(crate) has_long_attributes: bool,
    /// The same for one of its names.
    pub(crate) has_long_name: bool,
    /// Until when another open is expected, because of an earlier one.
    pub(crate) expects_open_until: Time,
    pub(crate) file: CachedFile,
    pub(crate) sharing: Sharing,
    pub(crate) rights: KnownRights,
    pub(crate) aliases: Aliases,
}

impl CachedInode {
    pub(crate) const fn is_closed(&self) -> bool {
        self.handles == 0
    }

    pub(crate) const fn note_open(&mut self, reads_pages: bool) {
        self.handles += 1;
        self.uses_size |= reads_pages;
    }

    pub(crate) const fn note_size_use(&mut self) {
        self.uses_size = self.handles > 0;
    }

    pub(crate) const fn note_release(&mut self) {
        self.handles = self.handles.saturating_sub(1);
        self.uses_size &= self.handles > 0;
    }

    /// Whether the kernel must learn `size` from a hint, before a reply carries it.
    pub(crate) fn needs_hint(&self, size: u64) -> bool {
        self.uses_size && self.file.min_size() < size
    }
}

impl LookupCounts {
    /// Counts a lookup that is about to be sent to the kernel.
    pub(crate) fn add(&self, ino: Ino, generation: u64) {
        let mut counts = self.inodes.lock();
        let inode = counts.get_or_insert_with(InodeNo(ino.0), CachedInode::default);
        inode.referenced = true;
        if std::mem::replace(&mut inode.generation, generation) != generation {
            inode.has_older_generations =
                inode.lookups > 0 && !Bug::GenerationsShareCount.is_enabled();
            inode.aliases = Aliases::None;
            inode.file.reset_min_size();
            inode.sharing = Sharing::default();
        }
        inode.lookups += 1;
    }

    /// Applies `apply` to the state of `ino`, if the kernel references it.
    pub(crate) fn with<T>(&self, ino: Ino, apply: impl FnOnce(&mut CachedInode) -> T) -> Option<T> {
        self.inodes.lock().get_mut(InodeNo(ino.0)).map(apply)
    }

    /// As [`Self::with`], also for the root.
    pub(crate) fn with_rights<T>(
        &self,
        ino: Ino,
        apply: impl FnOnce(&mut KnownRights) -> T,
    ) -> Option<T> {
        if ino == Ino::ROOT {
            return Some(apply(&mut self.root_rights.lock()));
        }
        self.with(ino, |inode| apply(&mut inode.rights))
    }

    /// Waits until `condition` holds, or the kernel has forgotten `ino`.
    pub(crate) async fn wait_until(&self, ino: Ino, condition: impl Fn(&mut CachedInode) -> bool) {
        loop {
            let changed = self.changed.notified();
            if self.with(ino, &condition) != Some(false) {
                return;
            }
            changed.await;
        }
    }

    /// A number above that of every invalid range so far.
    pub(crate) fn next_range(&self) -> RangeId {
        self.next_range.fetch_add(1, Ordering::SeqCst)
    }

    pub(crate) fn add_invalid(&self, ino: Ino, range: FileRange, state: RangeState) -> RangeId {
        let id = self.next_range();
        self.with(ino, |inode| inode.file.add(id, range, state));
        id
    }

    pub(crate) fn remove_invalid(&self, ino: Ino, id: RangeId) {
        self.with(ino, |inode| inode.file.remove(id));
        self.changed.notify_waiters();
    }

    /// Notes the end of an invalidation of `range` that began after `next` was allocated.
    pub(crate) fn note_dropped(&self, ino: Ino, range: FileRange, next: RangeId) {
        let pages = range.whole_pages(fuse::page_size());
        if self.with(ino, |inode| inode.file.note_dropped(pages, next)) != Some(false) {
            self.changed.notify_waiters();
        }
    }

    /// Whether a READ may be answered so that the kernel fills `padding` with zeros. If so, it must be.
    pub(crate) fn try_pad(&self, ino: Ino, padding: FileRange) -> bool {
        self.with(ino, |it| it.file.try_pad(self.next_range(), padding)) != Some(false)
    }

    /// Whether the kernel knows this inode number under a different generation.
    pub(crate) fn is_reused(&self, ino: Ino, generation: u64) -> bool {
        self.inodes.lock().get(InodeNo(ino.0)).is_some_and(|inode| inode.generation != generation)
    }

    /// See [`CachedInode::has_older_generations`].
    pub(crate) fn has_older_generations(&self, ino: Ino) -> bool {
        self.with(ino, |inode| inode.has_older_generations) == Some(true)
    }

    /// Handles FUSE_FORGET: subtracts `count` lookups.
    pub(crate) fn forget(&self, ino: Ino, count: u64) {
        let mut counts = self.inodes.lock();
        if let Some(CachedInode { lookups: remaining, .. }) = counts.get_mut(InodeNo(ino.0)) {
            *remaining = remaining.saturating_sub(count);
            if *remaining == 0 {
                counts.remove(InodeNo(ino.0));
            }
        }
    }

    /// Notes a READ for the page cache. The kernel has no valid pages in `range`.
    pub(crate) fn note_read(&self, ino: Ino, range: FileRange) {
        let has_changed = self.with(ino, |inode| {
            inode.read = true;
            inode.note_size_use();
            inode.file.note_read(range.whole_pages(fuse::page_size()))
        });
        if has_changed != Some(false) {
            self.changed.notify_waiters();
        }
    }

    /// Whether the kernel has read pages of the file since the last call that did not `remember` that.
    pub(crate) fn has_read(&self, ino: Ino, remember: bool) -> bool {
        let take = |inode: &mut CachedInode| {
            let kept = inode.read && remember;
            std::mem::replace(&mut inode.read, kept)
        };
        self.with(ino, take) == Some(true)
    }

    /// Whether the kernel references `ino`. The root needs no lookup and is always referenced.
    pub(crate) fn contains(&self, ino: Ino) -> bool {
        ino == Ino::ROOT || self.inodes.lock().contains(InodeNo(ino.0))
    }

    pub(crate) fn all(&self) -> Vec<Ino> {
        let mut all = vec![Ino::ROOT];
        all.extend(self.inodes.lock().entries().map(|(ino, _)| Ino(ino.0)));
        all
    }

    pub(crate) fn with_long_attributes(&self) -> Vec<Ino> {
        let inodes = self.inodes.lock();
        inodes.entries().filter(|it| it.1.has_long_attributes).map(|(ino, _)| Ino(ino.0)).collect()
    }

    pub(crate) fn save(&self) -> Vec<SavedInode> {
        let save = |(InodeNo(ino), inode): (InodeNo, &CachedInode)| {
            let CachedInode { lookups, generation, read, handles, uses_size, .. } = *inode;
            let mut saved = SavedInode {
                ino,
                lookups,
                generation,
                read,
                handles,
                uses_size,
                has_older_generations: inode.has_older_generations,
                rights: Some(inode.rights.save()),
                only_name: if let Aliases::One(hash) = inode.aliases { Some(hash) } else { None },
                ..inode.file.save()
            };
            inode.sharing.save_in(&mut saved);
            saved
        };
        self.inodes.lock().entries().map(save).collect()
    }

    /// The inverse of [`Self::save`], without the invalid ranges.
    pub(crate) fn restore(&self, inodes: &[SavedInode]) {
        let restore = |saved: &SavedInode| {
            let SavedInode { ino, lookups, generation, read, handles, uses_size, .. } = *saved;
            let (file, sharing) = (CachedFile::restore(saved), Sharing::restore(saved));
            let referenced = false;
            (
                InodeNo(ino),
                CachedInode {
                    lookups,
                    generation,
                    read,
                    referenced,
                    handles,
                    uses_size,
                    has_older_generations: saved.has_older_generations,
                    has_long_attributes: false,
                    has_long_name: false,
                    rights: KnownRights::restore(saved.rights, saved.is_private),
                    aliases: saved.only_name.map_or(Aliases::Many, Aliases::One),
                    expects_open_until: Time::ZERO,
                    file,
                    sharing,
                },
            )
        };
        *self.inodes.lock() = inodes.iter().map(restore).collect();
    }

    pub(crate) fn count(&self) -> usize {
        self.inodes.lock().len()
    }

    /// Approximate bytes of memory.
    pub(crate) fn memory(&self) -> u64 {
        let inodes = self.inodes.lock();
        inodes.memory() + inodes.len() as u64 * RANGES_COST
    }

    /// If the table takes more than `limit` bytes, selects inodes for the kernel to evict, with the
    /// CLOCK algorithm: enough to leave seven eighths of `limit`. Open files are never selected.
    pub(crate) fn select_unused(&self, limit: u64) -> Vec<Ino> {
        let (memory, mut selected) = (self.memory(), Vec::new());
        if memory <= limit {
            return selected;
        }
        let count = self.count() as u64;
        let wanted = (memory - limit / 8 * 7) / (memory / count.max(1)).max(1);
        // The lock is released between steps. No inode is visited twice in one call.
        let mut visits = count.min(MAX_VISITS);
        while visits > 0 && (selected.len() as u64) < wanted {
            let step = visits.min(wanted - selected.len() as u64).min(1024);
            let mut inodes = self.inodes.lock();
            let mut entries = inodes.entries_from_mut(InodeNo(self.hand.load(Ordering::Relaxed)));
            let mut visited = 0;
            for (ino, inode) in entries.by_ref().take(step as usize) {
                visited += 1;
                if !std::mem::take(&mut inode.referenced) && inode.handles == 0 {
                    selected.push(Ino(ino.0));
                }
            }
            self.hand.store(entries.next().map_or(0, |(ino, _)| ino.0), Ordering::Relaxed);
            visits -= visited.max(1);
        }
        selected
    }
}

impl KnownFiles for LookupCounts {
    fn file(&self, ino: Ino) -> Option<FileId> {
        self.with(ino, |inode| FileId { ino: InodeNo(ino.0), generation: inode.generation })
    }

    fn open_files(&self) -> Vec<Ino> {
        let inodes = self.inodes.lock();
        inodes.entries().filter(|(_, inode)| inode.handles > 0).map(|(ino, _)| Ino(ino.0)).collect()
    }
}

#[cfg(test)]
mod tests {
    use fuse::Ino;

    use super::LookupCounts;

    #[test]
    fn inode_stays_until_count_is_zero() {
        let counts = LookupCounts::default();
        counts.add(Ino(7), 1);
        counts.add(Ino(7), 1);
        counts.forget(Ino(7), 1);
        assert!(counts.contains(Ino(7)));
        counts.forget(Ino(7), 1);
        assert!(!counts.contains(Ino(7)));
        counts.forget(Ino(7), 5);
        assert!(counts.contains(Ino::ROOT));
        assert_eq!(counts.all(), [Ino::ROOT]);
    }

    #[test]
    fn only_unused_inodes_beyond_the_limit_are_selected() {
        let counts = LookupCounts::default();
        (0..640).for_each(|ino| counts.add(Ino(ino), 1));
        assert_eq!(counts.select_unused(counts.memory()), []);
        let limit = counts.memory() / 2;
        assert_eq!(counts.select_unused(limit), [], "all were looked up since the last visit");
        counts.add(Ino(5), 1);
        counts.with(Ino(6), |inode| inode.note_open(false));
        let selected = counts.select_unused(limit);
        assert!((350..370).contains(&selected.len()), "{}", selected.len());
        assert!(!selected.contains(&Ino(5)) && !selected.contains(&Ino(6)));
    }
}
