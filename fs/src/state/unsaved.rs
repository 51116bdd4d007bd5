//! The file data that a mount can no longer write to the volume, and hands over for safekeeping.

use std::{collections::BTreeMap, ops::Range};

use blockstore::PAGE;
use bytes::Bytes;
use lockservice::Span;
use rangemap::RangeSet;

use crate::{
    cache::state::{
        entry::{CachedInode, Content},
        runs::DirtyRun,
    },
    layout::{geometry::InodeNo, hash::NameHash},
    state::State,
};

/// What a mount still has of a file whose latest bytes are not in the volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnsavedFile {
    /// The inode.
    pub ino: InodeNo,
    /// A directory and the file's name in it, if that part of the directory was cached.
    pub name: Option<(InodeNo, Vec<u8>)>,
    /// The file's owner.
    pub uid: u32,
    /// The file's size.
    pub size: u64,
    /// The file has zeros from this size on, outside `pieces`. It is below `size` if an unsaved truncation
    /// has made the file shorter for a while.
    pub least_size: u64,
    /// Whether the file has only zeros outside `pieces`.
    pub is_whole: bool,
    /// Bytes with their offsets. A later piece replaces an earlier one, and the rest of a piece's last
    /// page is zeros.
    pub pieces: Vec<(u64, Bytes)>,
}

impl UnsavedFile {
    /// The ranges of bytes that `pieces` cover, in order.
    #[must_use]
    pub fn ranges(&self) -> Vec<Range<u64>> {
        let bytes = |pages: Range<u64>| pages.start * PAGE..self.size.min(pages.end * PAGE);
        pages_of(&self.pieces).into_iter().map(bytes).filter(|it| !it.is_empty()).collect()
    }
}

fn pages_of(pieces: &[(u64, Bytes)]) -> RangeSet<u64> {
    let pages =
        |(at, bytes): &(u64, Bytes)| at / PAGE..(at + 1.max(bytes.len() as u64)).div_ceil(PAGE);
    pieces.iter().map(pages).collect()
}

/// Data that is written back or inline, and belongs to its file only after the next commit. The cache
/// counts such pages as clean, and may drop them.
#[derive(Default)]
pub(crate) struct WrittenData {
    files: BTreeMap<InodeNo, WrittenFile>,
    bytes: u64,
}

#[derive(Default)]
struct WrittenFile {
    uid: u32,
    size: u64,
    runs: Vec<WrittenRun>,
    /// The truncations that are not committed: the journal's last change before each, and the new size.
    truncations: Vec<(u64, u64)>,
}

struct WrittenRun {
    /// The journal's last change before the run's.
    after_change: u64,
    offset: u64,
    bytes: Bytes,
}

impl WrittenData {
    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn add(
        &mut self,
        ino: InodeNo,
        cached: &CachedInode,
        run: &DirtyRun,
        after_change: u64,
    ) {
        let file = self.files.entry(ino).or_default();
        (file.uid, file.size) = (cached.inode.uid, cached.size);
        file.runs.push(WrittenRun {
            after_change,
            offset: run.first * PAGE,
            bytes: run.bytes.clone(),
        });
        self.bytes += run.bytes.len() as u64;
    }

    /// Drops the runs that the changes up to `committed` cover.
    pub(crate) fn on_commit(&mut self, committed: u64) {
        self.files.retain(|_, file| {
            let durable = file.runs.extract_if(.., |run| run.after_change < committed);
            self.bytes -= durable.map(|run| run.bytes.len() as u64).sum::<u64>();
            file.truncations.retain(|(after_change, _)| *after_change >= committed);
            !file.runs.is_empty() || !file.truncations.is_empty()
        });
    }

    pub(crate) fn remove(&mut self, ino: InodeNo) {
        let runs = self.files.remove(&ino).into_iter().flat_map(|file| file.runs);
        self.bytes -= runs.map(|run| run.bytes.len() as u64).sum::<u64>();
    }

    /// Records that `ino` has shrunk to `size`.
    pub(crate) fn truncate(&mut self, ino: InodeNo, size: u64, after_change: u64) {
        let file = self.files.entry(ino).or_default();
        file.size = size;
        file.truncations.retain(|(_, earlier)| *earlier < size);
        file.truncations.push((after_change, size));
        file.runs.retain_mut(|run| {
            let kept = size.saturating_sub(run.offset).min(run.bytes.len() as u64);
            self.bytes -= run.bytes.len() as u64 - kept;
            run.bytes.truncate(kept as usize);
            run.offset < size
        });
    }
}

impl State {
    /// All files with bytes that are not durable.
    pub(crate) fn unsaved_files(&mut self) -> Vec<UnsavedFile> {
        let written = self.written.files.keys().copied();
        let mut inos: Vec<InodeNo> = self.writeback.files().chain(written).collect();
        inos.sort_unstable();
        inos.dedup();
        let mut files: Vec<_> = inos.into_iter().filter_map(|ino| self.unsaved_file(ino)).collect();
        if !files.is_empty() {
            self.find_names(&mut files);
        }
        files
    }

    /// The dirty files under `span`, without their names.
    pub(crate) fn unsaved_files_in(&mut self, span: Span) -> Vec<UnsavedFile> {
        self.dirty_in(span).into_iter().filter_map(|ino| self.unsaved_file(ino)).collect()
    }

    /// `None` for a deleted file, and if only the size is unsaved.
    fn unsaved_file(&mut self, ino: InodeNo) -> Option<UnsavedFile> {
        let written = self.written.files.get(&ino);
        let runs = written.into_iter().flat_map(|file| &file.runs);
        let mut pieces: Vec<_> = runs.map(|run| (run.offset, run.bytes.clone())).collect();
        let covered = pages_of(&pieces);
        let cut = written.and_then(|file| file.truncations.first()).map_or(u64::MAX, |it| it.1);
        let Some(cached) = self.cache.inode_mut(ino) else {
            let WrittenFile { uid, size, .. } = *written.filter(|_| !pieces.is_empty())?;
            let is_whole = covered.gaps(&(0..size.div_ceil(PAGE))).next().is_none();
            return Some(UnsavedFile {
                ino,
                name: None,
                uid,
                size,
                least_size: cut.min(size),
                is_whole,
                pieces,
            });
        };
        if cached.inode.links == 0 || pieces.is_empty() && cached.data.dirty_bytes() == 0 {
            return None;
        }
        let on_disk =
            std::iter::successors(cached.next_allocated(0), |it| cached.next_allocated(it.end));
        let is_whole = on_disk
            .flat_map(|pages| cached.data.runs.absent_in(pages))
            .all(|absent| covered.gaps(&absent).next().is_none());
        let cached_pieces =
            cached.data.runs.seal_all().filter(|(_, _, is_dirty)| is_whole || *is_dirty);
        pieces.extend(cached_pieces.map(|(page, bytes, _)| (page * PAGE, bytes)));
        Some(UnsavedFile {
            ino,
            name: None,
            uid: cached.inode.uid,
            size: cached.size,
            least_size: cut.min(cached.size),
            is_whole,
            pieces,
        })
    }

    /// Looks for `files`, which are sorted, in all cached directories.
    fn find_names(&self, files: &mut [UnsavedFile]) {
        for (_, page) in self.cache.pages_in(..) {
            let (Content::Directory(entries), Some(directory)) =
                (&page.content, InodeNo::of_lock(page.lock))
            else {
                continue;
            };
            for entry in entries.entries_from(NameHash(0)) {
                if let Ok(at) = files.binary_search_by_key(&entry.inode, |file| file.ino) {
                    files[at].name = Some((directory, entry.name.to_vec()));
                }
            }
        }
    }
}
