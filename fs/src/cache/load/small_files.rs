//! Loads the data of many small files with few reads. Files that were written together are adjacent
//! on the disk.

use blockstore::{BLOCK, Offset, PAGE};
use futures_util::{StreamExt, stream};

use super::{DataRead, Loader, Loading, MAX_CONCURRENT_LOADS, MAX_READ_BYTES, Ticket, plan_reads};
use crate::{layout::geometry::InodeNo, txn::Access};

/// Reads with less than this between them are joined. Those bytes are not cached.
const MAX_GAP: u64 = BLOCK;

/// A part of one file in a joined read.
struct Part<'a> {
    ino: InodeNo,
    disk_epoch: u64,
    read: DataRead,
    _loading: Loading<'a>,
}

impl Part<'_> {
    const fn end(&self) -> u64 {
        self.read.at.0 + self.read.count * PAGE
    }
}

impl Loader {
    /// Loads the missing pages of those of `files` that are cached and locked. An error recurs for
    /// the read that needs the data.
    pub(crate) async fn load_small_files(&self, files: &[InodeNo]) {
        let (ticket, mut parts) = self.plan_small_files(files);
        parts.sort_unstable_by_key(|part| part.read.at);
        let mut runs: Vec<Vec<Part<'_>>> = Vec::new();
        for part in parts {
            match runs.last_mut() {
                Some(run) if run.last().is_some_and(|last| may_join(last, &part)) => run.push(part),
                _ => runs.push(vec![part]),
            }
        }
        let loads: Vec<_> = runs.into_iter().map(|run| self.load_run(run, &ticket)).collect();
        stream::iter(loads).for_each_concurrent(MAX_CONCURRENT_LOADS, |load| load).await;
    }

    fn plan_small_files(&self, files: &[InodeNo]) -> (Ticket, Vec<Part<'_>>) {
        let mut state = self.ctx.state.lock();
        let (ticket, mut parts) = (Self::ticket(&state, Access::Io), Vec::new());
        for &ino in files {
            // A lock that arrives during the read is too late.
            let is_held = self.is_still_held(&state, &ticket, ino.lock());
            let cached = state.cache.inode(ino).filter(|it| is_held && !it.lacks_allocation_map());
            let Some(pages) = cached.map(|cached| 0..cached.size.div_ceil(PAGE)) else { continue };
            self.load_inline(&mut state, ino, pages.clone());
            let cached = &state.cache[ino];
            let missing = cached.missing_in(pages);
            let disk_epoch = cached.disk_epoch;
            for read in plan_reads(&cached.inode, missing, |at| state.cache.is_loading(at)) {
                let loading = self.begin_load(&mut state, read.at, read.count * PAGE);
                parts.extend(loading.map(|_loading| Part { ino, disk_epoch, read, _loading }));
            }
        }
        (ticket, parts)
    }

    async fn load_run(&self, run: Vec<Part<'_>>, ticket: &Ticket) {
        let (Some(first), Some(last)) = (run.first(), run.last()) else { return };
        let Offset(start) = first.read.at;
        let Ok(bytes) = self.ctx.disk.read(Offset(start), last.end() - start).await else { return };
        for part in &run {
            let own = bytes.slice((part.read.at.0 - start) as usize..(part.end() - start) as usize);
            self.cache_data(part.ino, ticket, part.disk_epoch, part.read.first, own);
        }
    }
}

/// The disk's client splits a read at multiples of [`MAX_READ_BYTES`].
const fn may_join(last: &Part<'_>, next: &Part<'_>) -> bool {
    next.read.at.0.saturating_sub(last.end()) < MAX_GAP
        && next.read.at.0 / MAX_READ_BYTES == last.read.at.0 / MAX_READ_BYTES
}
