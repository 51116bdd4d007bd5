//! Prefetching across files: locks, inodes, directory pages and the data of small files.
//!
//! A process that accesses one file of another mount after the other will want the next one too.
//! The locks of neighbouring entries are therefore requested together, so that the other mount
//! flushes once instead of once per file. Prefetching is best effort: an operation fetches whatever
//! is still missing.

mod read_around;
pub(crate) mod region;
mod small_files;
pub(crate) mod state;
mod upgrades;

use std::{sync::Arc, time::Duration};

use blockstore::{Offset, PAGE};
use futures_util::{FutureExt, StreamExt, stream};
use lockservice::{Mode, Name, Span};

use crate::{
    cache::{
        load::{Loader, MAX_CONCURRENT_LOADS, MAX_INODES_PER_READ},
        state::entry::CachedInode,
    },
    context::{Context, owner::WeakOwner},
    error::Error,
    layout::{geometry::InodeNo, hash::NameHash, inode::FileType, span::covering_spans},
    prefetch::state::MAX_PREFETCH_INODES,
    state::State,
    txn::{Access, Found, Need, PageKind, Stop, Tx},
};

/// Inodes at most this far apart are locked together.
const MAX_LOCK_GAP: u64 = 32;
/// The size of a batch from which removals take the [`Gaps`] too. Without the gaps, a tree that
/// several programs have filled at once would cost one request for each file.
const LONG_REMOVAL: usize = 256;
/// How long to wait for prefetched locks that another mount holds. A holder that is only slow still
/// releases them, and the next batch finds them free.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);
/// How long to spend on prefetching a directory tree.
const TREE_TIMEOUT: Duration = Duration::from_secs(1);
/// The most directory entries that are examined for a prefetch, and the most inodes in it once the
/// gaps between them are included.
const MAX_CANDIDATES: usize = 4 * MAX_PREFETCH_INODES;
/// The most directory pages that are loaded to find those entries.
const MAX_DIRECTORY_PAGES: usize = 256;
/// The shortest span that a bulk fetch takes from another mount. A listing must not wait for a
/// single file that is being written.
const MIN_CONTENDED_SPAN: u64 = 5;
/// The initial distance, in inode numbers, within which the first pages of directories are
/// prefetched.
const INITIAL_DIRECTORY_DISTANCE: usize = 32;
/// The largest gap between directory pages in one read, and the most pages in one read.
const MAX_PAGE_GAP: u64 = 8 * PAGE;
const MAX_PAGES_PER_READ: usize = 32;
/// The directory entries that a tree prefetch examines for each inode that it may fetch.
const ENTRIES_PER_INODE: usize = 4;
/// The number of directories, going up from the starting one, whose trees are prefetched.
const MAX_ANCESTORS: usize = 4;

tokio::task_local! {
    /// Set inside [`without_lock_prefetch`].
    static EXACT_LOCKS: ();
}

/// Runs `work` so that it takes only the locks of the inodes that it looks up or lists. It then waits
/// for no neighbour's lock, and knows which locks it holds afterwards.
pub async fn without_lock_prefetch<T>(work: impl Future<Output = T>) -> T {
    EXACT_LOCKS.scope((), work).await
}

pub(crate) fn may_prefetch_locks() -> bool {
    EXACT_LOCKS.try_with(|()| ()).is_err()
}

/// Whether a request for nearby locks includes the inodes between them. Those can belong to any tree. If
/// this mount falls silent before it has downgraded their locks, their readers end its session.
#[derive(Clone, Copy)]
enum Gaps {
    Take,
    Leave,
}

/// Takes locks and loads objects before an operation needs them.
pub(crate) struct Prefetcher {
    ctx: Arc<Context>,
    loader: Arc<Loader>,
    weak_self: WeakOwner<Self>,
}

impl Prefetcher {
    pub(crate) fn new(ctx: &Arc<Context>, loader: &Arc<Loader>) -> Arc<Self> {
        ctx.new_owner(|weak_self| Self {
            ctx: Arc::clone(ctx),
            loader: Arc::clone(loader),
            weak_self,
        })
    }

    /// The lock of the entry `found` is missing. Acquires it together with the locks of nearby
    /// entries. Errors are ignored: they recur for the operation that needs the lock.
    pub(crate) async fn prefetch_entry_locks(&self, found: Found, mode: Mode) {
        if !may_prefetch_locks() {
            return;
        }
        let ino = found.ino;
        let batch_size =
            self.ctx.state.lock().prefetch.record_entry_miss(ino, mode, self.ctx.world.clock.now());
        if batch_size == 1 {
            return;
        }
        if mode == Mode::Shared {
            self.prefetch_region(ino).await;
            if self.missing_inodes(&[ino], mode).is_empty() {
                return;
            }
        }
        let mut nearby = self.neighbouring_entries(found).await;
        nearby = self.missing_inodes(&nearby, mode);
        nearby.sort_unstable_by_key(|other| (other.0.abs_diff(ino.0), *other));
        nearby.dedup();
        nearby.truncate(batch_size);
        let remaining = batch_size - nearby.len();
        let is_short_removal = mode == Mode::Exclusive && batch_size < LONG_REMOVAL;
        let gaps = if is_short_removal { Gaps::Leave } else { Gaps::Take };
        if self.fetch_entries(&nearby, mode, 1, gaps).await.is_ok() {
            self.prefetch_tree(found.dir, mode, remaining, gaps).await;
        }
    }

    /// The lock `name` is missing. If a program goes from one open file to the next, returns the
    /// open files to lock with it: twice as many after each miss.
    pub(crate) fn open_files_to_lock(
        &self,
        name: Name,
        mode: Mode,
        access: Access,
    ) -> Option<Vec<InodeNo>> {
        let is_call = matches!(access, Access::Operation | Access::Io);
        let ino = InodeNo::of_lock(name).filter(|_| is_call && may_prefetch_locks())?;
        let mut state = self.ctx.state.lock();
        if !state.open_files.is_open(ino) {
            return None;
        }
        let batch_size =
            state.prefetch.open_file_locks.of(mode).record(ino, self.ctx.world.clock.now());
        if batch_size == 1 {
            return None;
        }
        let after = state.open_files.open_in(ino..).take(batch_size);
        let before = state.open_files.open_in(..ino).rev().take(batch_size);
        let is_missing = |other: &InodeNo| self.ctx.locks.held(other.lock(), mode).is_none();
        let mut files: Vec<InodeNo> = after.chain(before).filter(is_missing).collect();
        files.sort_unstable_by_key(|other| (other.0.abs_diff(ino.0), *other));
        files.truncate(batch_size);
        Some(files)
    }

    /// Locks and loads `files` with few requests. An error recurs for the file that is used.
    pub(crate) async fn lock_together(&self, files: &[InodeNo], mode: Mode) {
        let gaps = if mode == Mode::Shared { Gaps::Take } else { Gaps::Leave };
        let _ = self.fetch_spans(files, mode, 1, gaps).await;
    }

    /// Fetches the `entries` of a listing of `dir`. Also prefetches the surrounding tree, with a
    /// batch size that grows with each such directory.
    pub(crate) async fn fetch_listing(
        &self,
        dir: InodeNo,
        entries: &[InodeNo],
    ) -> Result<(), Error> {
        if !may_prefetch_locks() {
            self.request_free_locks(entries, Mode::Shared).await?;
            return self.load_locked(entries.to_vec()).await;
        }
        let now = self.ctx.world.clock.now();
        let batch_size = self.ctx.state.lock().prefetch.record_entry_miss(dir, Mode::Shared, now);
        if let Some(first) =
            self.missing_inodes(entries, Mode::Shared).first().filter(|_| batch_size > 1)
        {
            self.prefetch_region(*first).await;
            if self.missing_inodes(entries, Mode::Shared).is_empty() {
                return Ok(());
            }
        }
        self.fetch_inodes(entries, Mode::Shared).await?;
        if batch_size > 1 {
            self.prefetch_tree(dir, Mode::Shared, batch_size, Gaps::Take).await;
        }
        Ok(())
    }

    /// Fetches up to `limit` inodes with their locks: those below `dir`, level by level, then those
    /// below its parent, and so on. A tree walk would otherwise wait at each directory.
    async fn prefetch_tree(&self, dir: InodeNo, mode: Mode, limit: usize, gaps: Gaps) {
        let deadline = self.ctx.world.clock.now() + TREE_TIMEOUT;
        let _ = self.ctx.world.until(deadline, self.prefetch_levels(dir, mode, limit, gaps)).await;
    }

    async fn prefetch_levels(
        &self,
        dir: InodeNo,
        mode: Mode,
        limit: usize,
        gaps: Gaps,
    ) -> Result<(), Error> {
        // Inodes that are already cached do not count against `remaining`, so `scan_budget` bounds
        // the search.
        let mut top = dir;
        let mut remaining = limit;
        let mut scan_budget = ENTRIES_PER_INODE * limit;
        for _ in 0..MAX_ANCESTORS {
            let mut level = vec![top];
            while remaining > 0 && scan_budget > 0 && !level.is_empty() {
                level = self.children(&level, scan_budget);
                scan_budget -= level.len().min(scan_budget);
                let mut missing = self.missing_inodes(&level, mode);
                missing.truncate(remaining);
                remaining -= missing.len();
                self.fetch_entries(&missing, mode, MIN_CONTENDED_SPAN, gaps).await?;
            }
            let parent = self.ctx.state.lock().cache.inode(top).map(|cached| cached.inode.parent);
            match parent {
                Some(parent) if parent != top && remaining > 0 && scan_budget > 0 => top = parent,
                _ => break,
            }
        }
        Ok(())
    }

    /// Fetches entries that a walk may use next. The mount gives their exclusive locks up again if the
    /// walk does not use them.
    async fn fetch_entries(
        &self,
        inos: &[InodeNo],
        mode: Mode,
        min_span: u64,
        gaps: Gaps,
    ) -> Result<(), Error> {
        if mode == Mode::Shared {
            return self.fetch_spans(inos, mode, min_span, gaps).await;
        }
        let mut inos = inos.to_vec();
        {
            let state = self.ctx.state.lock();
            inos.retain(|ino| !state.open_files.is_open(*ino));
        }
        let is_new = |ino: &InodeNo| self.ctx.locks.held(ino.lock(), mode).is_none();
        let new: Vec<InodeNo> = inos.iter().copied().filter(is_new).collect();
        let record =
            || self.ctx.state.lock().prefetch.upgrades.on_batch(&new, self.ctx.world.clock.now());
        record();
        let fetched = self.fetch_spans(&inos, mode, min_span, gaps).await;
        record();
        fetched
    }

    /// Up to about `limit` entries of those of `dirs` that are cached directories.
    fn children(&self, dirs: &[InodeNo], limit: usize) -> Vec<InodeNo> {
        let mut children = Vec::new();
        for ino in dirs {
            let mut state = self.ctx.state.lock();
            let is_directory =
                |cached: &CachedInode| cached.inode.file_type() == Some(FileType::Directory);
            if !state.cache.inode(*ino).is_some_and(is_directory) {
                continue;
            }
            let mut tx = Tx::new(&self.ctx, &mut state, Access::Operation);
            let remaining = limit.saturating_sub(children.len());
            let names = tx.list(*ino, &mut NameHash(0), remaining).unwrap_or_default();
            children.extend(names.iter().map(|name| name.ino));
        }
        children
    }

    /// Those of `inos` that are not cached, or whose locks are not usable in `mode`.
    fn missing_inodes(&self, inos: &[InodeNo], mode: Mode) -> Vec<InodeNo> {
        let state = self.ctx.state.lock();
        let is_usable = |ino: &InodeNo| {
            state.cache.has_inode_in_any_form(*ino)
                && self.ctx.locks.held(ino.lock(), mode).is_some()
                && !state.gates.blocks(ino.lock(), mode)
        };
        inos.iter().filter(|ino| !is_usable(ino)).copied().collect()
    }

    /// `inos`, plus in shared mode the missing inodes in small gaps between them. In a tree those
    /// are their descendants. They arrive with the same reads, but can be cached only with their
    /// locks.
    fn with_gaps_filled(&self, inos: &[InodeNo], mode: Mode) -> Vec<InodeNo> {
        if mode != Mode::Shared {
            return inos.to_vec();
        }
        let names = covering_spans(&locks_of(inos), MAX_LOCK_GAP)
            .into_iter()
            .flat_map(|span| span.start().0..span.end().0);
        let filled: Vec<InodeNo> = names.map(Name).filter_map(InodeNo::of_lock).collect();
        if filled.len() > MAX_CANDIDATES {
            inos.to_vec()
        } else {
            self.missing_inodes(&filled, mode)
        }
    }

    /// Locks and loads `inos` in bulk. Free locks are requested in one message, and missing inodes
    /// are read together.
    pub(crate) async fn fetch_inodes(&self, inos: &[InodeNo], mode: Mode) -> Result<(), Error> {
        self.fetch_spans(inos, mode, MIN_CONTENDED_SPAN, Gaps::Take).await
    }

    /// As [`Self::fetch_inodes`]. Takes only spans of at least `min_span` locks from other mounts.
    async fn fetch_spans(
        &self,
        wanted: &[InodeNo],
        mode: Mode,
        min_span: u64,
        gaps: Gaps,
    ) -> Result<(), Error> {
        let inos = self.with_gaps_filled(wanted, mode);
        self.request_free_locks(&inos, mode).await?;
        self.request_contended_locks(wanted, mode, min_span, gaps).await;
        self.load_locked(inos).await
    }

    /// Loads those of `inos` whose locks are held, and the first pages of the directories.
    #[world::compile_once]
    async fn load_locked(&self, mut inos: Vec<InodeNo>) -> Result<(), Error> {
        {
            let state = self.ctx.state.lock();
            let is_held = |ino: &InodeNo| self.ctx.locks.held(ino.lock(), Mode::Shared).is_some();
            inos.retain(|ino| !state.cache.has_inode_in_any_form(*ino) && is_held(ino));
        }
        self.loader.load_inodes(inos.clone()).await?;
        self.load_first_pages(&inos).await;
        Ok(())
    }

    /// Loads `ino`, whose lock is held, and more of its neighbours after each nearby miss.
    pub(crate) async fn load_inode_with_prefetch(
        &self,
        ino: InodeNo,
        access: Access,
    ) -> Result<(), Error> {
        let scale = self.record_metadata_miss(ino, access);
        self.loader.load_inode(ino, scale as u32, access).await?;
        self.load_nearby_first_pages(ino, scale).await;
        Ok(())
    }

    /// As [`Self::load_inode_with_prefetch`], for a metadata page. After misses in several
    /// directories, loads the first pages of the directories nearby.
    pub(crate) async fn load_page_with_prefetch(
        &self,
        at: Offset,
        lock: Name,
        kind: PageKind,
        access: Access,
    ) -> Result<(), Error> {
        let dir = InodeNo::of_lock(lock)
            .filter(|_| matches!(kind, PageKind::Directory | PageKind::Listing));
        let scale = dir.map_or(1, |dir| self.record_metadata_miss(dir, access));
        match dir {
            // If the page is not a first page, the next attempt misses again and loads it alone.
            Some(dir) if scale > 1 => {
                self.load_nearby_first_pages(dir, scale).await;
                Ok(())
            }
            _ => self.loader.load_page(at, lock, kind, access).await,
        }
    }

    /// Records a metadata miss for `ino`. Returns the factor by which to enlarge the load.
    fn record_metadata_miss(&self, ino: InodeNo, access: Access) -> usize {
        let now = self.ctx.world.clock.now();
        match access {
            Access::Operation => self.ctx.state.lock().prefetch.metadata.record_nearby(
                ino,
                2 * MAX_INODES_PER_READ as u64,
                now,
            ),
            _ => 1,
        }
    }

    async fn load_nearby_first_pages(&self, ino: InodeNo, scale: usize) {
        let distance = (INITIAL_DIRECTORY_DISTANCE * scale).min(MAX_INODES_PER_READ) as u64;
        let around = InodeNo(ino.0.saturating_sub(distance))..InodeNo(ino.0 + distance);
        if scale > 1 {
            let nearby: Vec<InodeNo> = {
                let cache = &mut self.ctx.state.lock().cache;
                cache.unpack_in(around.clone(), FileType::Directory);
                cache.inodes_in(around).map(|(ino, _)| ino).collect()
            };
            self.load_first_pages(&nearby).await;
        }
    }

    /// Loads the first pages of the directories among `inos`, which a tree walk reads next.
    /// Directories that were created together are adjacent on the disk.
    async fn load_first_pages(&self, inos: &[InodeNo]) {
        let mut first_pages: Vec<(Offset, Name)> = {
            let state = self.ctx.state.lock();
            let first_page = |ino: &InodeNo| {
                let inode = &state.cache.inode(*ino)?.inode;
                let extent =
                    inode.extent(0).filter(|_| inode.file_type() == Some(FileType::Directory));
                let at = extent?.address();
                (!state.cache.has_page(at)).then_some((at, ino.lock()))
            };
            inos.iter().filter_map(first_page).collect()
        };
        first_pages.sort_unstable();
        let load = |nearby: &[(Offset, Name)]| {
            let nearby = nearby.to_vec();
            async move {
                let loaded =
                    self.loader.load_pages(&nearby, PageKind::Directory, Access::Operation).await;
                // An error recurs for the operation that needs the page.
                loaded.unwrap_or_default();
            }
        };
        let groups = first_pages.chunk_by(|(one, _), (next, _)| next.0 - one.0 <= MAX_PAGE_GAP);
        let loads: Vec<_> =
            groups.flat_map(|nearby| nearby.chunks(MAX_PAGES_PER_READ)).map(load).collect();
        stream::iter(loads).for_each_concurrent(MAX_CONCURRENT_LOADS, |load| load).await;
    }

    /// Up to [`MAX_CANDIDATES`] inodes of the directory of `found`, starting at that entry and
    /// wrapping around. Empty if a lock is missing.
    async fn neighbouring_entries(&self, found: Found) -> Vec<InodeNo> {
        for _ in 0..MAX_DIRECTORY_PAGES {
            let (at, lock, kind) = {
                let mut state = self.ctx.state.lock();
                let mut tx = Tx::new(&self.ctx, &mut state, Access::Operation);
                let mut position = found.hash;
                let mut start = NameHash(0);
                let listed =
                    tx.list(found.dir, &mut position, MAX_CANDIDATES).and_then(|mut listed| {
                        let remaining = MAX_CANDIDATES - listed.len();
                        listed.extend(tx.list(found.dir, &mut start, remaining)?);
                        Ok(listed)
                    });
                match listed {
                    Ok(listed) => return listed.into_iter().map(|entry| entry.ino).collect(),
                    Err(Stop::Need(Need::Page(at, lock, kind))) => (at, lock, kind),
                    Err(_) => break,
                }
            };
            if self.loader.load_page(at, lock, kind, Access::Operation).await.is_err() {
                break;
            }
        }
        Vec::new()
    }

    /// Keeps those of the sorted `names` that are not usable in `mode`. A lock that was revoked and
    /// granted again may still be behind the old gate. Pinning it lifts the gate and does not wait.
    fn retain_missing(&self, names: &mut Vec<Name>, mode: Mode) {
        let is_held = |name: &Name| self.ctx.locks.held(*name, mode).is_some();
        let is_blocked = |state: &State, name: &Name| state.gates.blocks(*name, mode);
        let blocked: Vec<Name> = {
            let state = self.ctx.state.lock();
            names.iter().filter(|name| is_held(name) && is_blocked(&state, name)).copied().collect()
        };
        for span in covering_spans(&blocked, 1) {
            let _ = self.ctx.acquire(span, mode).now_or_never();
        }
        let state = self.ctx.state.lock();
        names.retain(|name| !is_held(name) || is_blocked(&state, name));
    }

    /// Requests, in one message, those locks of `inos` that no other mount holds.
    async fn request_free_locks(&self, inos: &[InodeNo], mode: Mode) -> Result<(), Error> {
        let mut missing = locks_of(inos);
        self.retain_missing(&mut missing, mode);
        if !missing.is_empty() {
            self.ctx.locks.hint(&missing, mode).await?;
        }
        Ok(())
    }

    /// Requests the locks that other mounts hold, in groups of nearby locks that cover at least
    /// `min_span` numbers.
    async fn request_contended_locks(
        &self,
        inos: &[InodeNo],
        mode: Mode,
        min_span: u64,
        gaps: Gaps,
    ) {
        let mut missing = locks_of(inos);
        self.retain_missing(&mut missing, mode);
        let max_gap = match gaps {
            Gaps::Take => MAX_LOCK_GAP,
            Gaps::Leave => 1,
        };
        let groups = missing.chunk_by(|name, next| next.0 - name.0 <= MAX_LOCK_GAP);
        let wide = groups.filter(|group| group[group.len() - 1].0 - group[0].0 + 1 >= min_span);
        let spans: Vec<Span> = wide.flat_map(|group| covering_spans(group, max_gap)).collect();
        if mode == Mode::Exclusive {
            let names = spans.iter().flat_map(|span| span.start().0..span.end().0).map(Name);
            let is_gap = |name: &Name| {
                missing.binary_search(name).is_err()
                    && self.ctx.locks.granted(*name, mode).is_none()
            };
            let gaps: Vec<InodeNo> = names.filter(is_gap).filter_map(InodeNo::of_lock).collect();
            self.ctx.state.lock().prefetch.upgrades.add_extra(&gaps);
        }
        self.request_spans(spans, mode).await;
    }

    /// The requests are concurrent, so the holder flushes once. Some may time out. None goes to a
    /// silent holder, which would lose its session for locks that may never be used.
    async fn request_spans(&self, spans: Vec<Span>, mode: Mode) {
        if spans.is_empty() {
            return;
        }
        let deadline = self.ctx.world.clock.now() + LOCK_TIMEOUT;
        let ask = self.ctx.locks.without_silent_holders(spans, mode);
        let Ok(spans) = self.ctx.world.until(deadline, ask).await else { return };
        let request = |span: Span| async move {
            // The pin is dropped at once, because holding it while waiting for other locks could
            // deadlock.
            let _ = self.ctx.world.until(deadline, self.ctx.acquire(span, mode)).await;
        };
        stream::iter(spans).for_each_concurrent(None, request).await;
    }
}

/// The locks of `inos`, sorted.
fn locks_of(inos: &[InodeNo]) -> Vec<Name> {
    let mut names: Vec<Name> = inos.iter().map(|ino| ino.lock()).collect();
    names.sort_unstable();
    names
}
