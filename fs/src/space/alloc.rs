//! Allocates inodes and extents. A mount allocates from segments whose locks it holds entirely, so
//! an allocation needs no message.

use std::sync::Arc;

use blockstore::{Offset, PAGE};
use lockservice::{Mode, Name, Pin, Span};
use rangemap::RangeSet;
use tokio::sync::{Mutex, oneshot};

use crate::{
    cache::{load::Loader, state::entry::Content},
    context::{Context, owner::WeakOwner},
    error::Error,
    layout::{
        bitmap::Bitmap,
        geometry::{
            BITMAP_BITS, Extent, ExtentKind, InodeNo, LOCK_NEW_INODE_SEGMENT,
            LOCK_NEW_SPACE_SEGMENT, MAX_CLASS, SEGMENTS, SegmentNo, class_slots,
        },
        inode::{FileType, Inode},
        quota::RESERVED_SEGMENT,
        span::inodes_in,
        version::Version,
    },
    search::{Search, Segments},
    space::dirty_segments,
    space::state::BitmapBit,
    txn::{Access, Effect, Need, PageKind, Stop, Tx, driver::Driver},
};

/// The most free inodes that are examined to find one whose lock is held.
const MAX_CANDIDATES: u32 = 64;
/// The most directories whose locks are released after their segment was taken.
const MAX_RELEASED_DIRECTORIES: usize = 64;

const INODE_SEGMENTS: Segments =
    Segments { count: SEGMENTS, bitmaps: |it| (it.inode_map(), 2 * PAGE) };
const SPACE_SEGMENTS: Segments =
    Segments { count: RESERVED_SEGMENT, bitmaps: |it| (it.space_head(), 64 * PAGE) };

impl Tx<'_> {
    /// Allocates an inode from this mount's segment, and sets its bit in this attempt.
    pub(crate) fn allocate_inode(&mut self) -> Result<InodeNo, Stop> {
        let segment = self.state.allocator.inode_segment().ok_or(Need::InodeSegment)?;
        let at = segment.inode_map();
        let lock = segment.inode_map_lock();
        let mut hint = self.state.allocator.inode_hint();
        let mut first = None;
        for _ in 0..MAX_CANDIDATES {
            let found = self.bitmap(at, lock)?.find_free(1, BITMAP_BITS, hint);
            let Some(bit) = found else { break };
            let Some(ino) = InodeNo::new(segment, bit) else { break };
            if self.state.borrowed.opened_generation(ino).is_some() {
                // A handle of a lost file still refers to this number.
                hint = bit + 1;
                continue;
            }
            first.get_or_insert(ino);
            if self.is_held(ino.lock(), Mode::Exclusive) {
                self.bitmap_mut(at, lock)?.put(bit, true);
                self.state.allocator.set_inode_hint(bit + 1);
                return Ok(ino);
            }
            hint = bit + 1;
        }
        match first {
            Some(ino) => Err(Need::Lock(ino.lock(), Mode::Exclusive).into()),
            None => Err(Need::InodeSegment.into()),
        }
    }

    /// Frees an inode that has no extents left.
    pub(crate) fn free_inode(&mut self, ino: InodeNo) -> Result<(), Stop> {
        let segment = ino.segment();
        let lock = ino.segment().inode_map_lock();
        self.hold(ino.lock(), Mode::Exclusive)?;
        self.bitmap_mut(segment.inode_map(), lock)?.put(ino.index(), false);
        if self.bitmap(segment.orphan_map(), lock)?.get(ino.index()) {
            self.bitmap_mut(segment.orphan_map(), lock)?.put(ino.index(), false);
        }
        let inode = self.inode_mut(ino)?;
        *inode = Inode::freed(inode.version, inode.generation).into();
        self.effects.push(Effect::Freed(ino));
        Ok(())
    }

    /// Finds a free extent in this mount's space segment, without marking it.
    fn find_free_extent(&mut self, kind: ExtentKind, class: u8) -> Result<Extent, Stop> {
        let segment = self.state.allocator.space_segment().ok_or(Need::SpaceSegment)?;
        let at = segment.extent_bitmap(kind, class);
        let lock = segment.space_lock();
        if !self.is_held(lock, Mode::Exclusive) {
            // The lock is moving to a mount that frees an extent there. Taking another segment is
            // faster than waiting.
            return Err(Need::SpaceSegment.into());
        }
        let key = (kind, class);
        let staged = self
            .hints
            .iter()
            .rfind(|(class_of_hint, _)| *class_of_hint == key)
            .map(|(_, hint)| *hint);
        let hint = staged.unwrap_or_else(|| self.state.allocator.extent_hint(key));
        let slots = class_slots(class);
        let mut from = if hint < slots { hint } else { 0 };
        for _ in 0..=slots {
            let Some(bit) = self.bitmap(at, lock)?.find_free(0, slots, from) else { break };
            let is_reserved = self.state.allocator.is_reserved(at, bit)
                || self.reservations.contains(&BitmapBit { bitmap: at, bit });
            if !is_reserved {
                self.hints.retain(|(class_of_hint, _)| *class_of_hint != key);
                self.hints.push((key, bit + 1));
                let extent = Extent::new(kind, class, segment, bit);
                return extent.ok_or_else(|| Error::Damaged("invalid extent".into()).into());
            }
            from = if bit + 1 < slots { bit + 1 } else { 0 };
        }
        Err(Need::SpaceSegment.into())
    }

    /// Allocates an extent for metadata, and sets its bit in this attempt.
    pub(crate) fn allocate_extent(&mut self, class: u8) -> Result<Extent, Stop> {
        let extent = self.find_free_extent(ExtentKind::Metadata, class)?;
        self.bitmap_mut(extent.map(), extent.segment().space_lock())?.put(extent.slot(), true);
        Ok(extent)
    }

    /// Reserves an extent for data, in memory only. Its bit is set once the data is durable.
    pub(crate) fn reserve_extent(&mut self, class: u8) -> Result<Extent, Stop> {
        let extent = self.find_free_extent(ExtentKind::Data, class)?;
        if self.bitmap(extent.map(), extent.segment().space_lock())?.version() == Version::ZERO {
            // Cleanup after a crash of this mount must see that the class was in use.
            self.bitmap_mut(extent.map(), extent.segment().space_lock())?;
        }
        self.reservations.push(BitmapBit::of(extent));
        Ok(extent)
    }

    /// Clears the bit of `extent`, in whichever segment it lies.
    pub(crate) fn free_extent(&mut self, extent: Extent) -> Result<(), Stop> {
        self.bitmap_mut(extent.map(), extent.segment().space_lock())?.put(extent.slot(), false);
        if extent.kind() == ExtentKind::Metadata {
            // The extent's next owner must not find the old pages cached under the lock of a freed
            // inode.
            self.effects.push(Effect::DropPages(extent));
        }
        Ok(())
    }
}

/// Takes the segments that a mount allocates from.
pub(crate) struct SegmentAllocator {
    ctx: Arc<Context>,
    driver: Arc<Driver>,
    loader: Arc<Loader>,
    weak_self: WeakOwner<Self>,
    /// Held while a new inode segment is taken.
    inode_segment_mutex: Mutex<()>,
    /// Held while a new space segment is taken.
    space_segment_mutex: Mutex<()>,
}

impl SegmentAllocator {
    pub(crate) fn new(ctx: &Arc<Context>, driver: &Arc<Driver>, loader: &Arc<Loader>) -> Arc<Self> {
        ctx.new_owner(|weak_self| Self {
            ctx: Arc::clone(ctx),
            driver: Arc::clone(driver),
            loader: Arc::clone(loader),
            weak_self,
            inode_segment_mutex: Mutex::default(),
            space_segment_mutex: Mutex::default(),
        })
    }

    /// Switches to an inode segment that is not held and has free inodes, unless the current one has
    /// some.
    pub(crate) async fn take_inode_segment(&self) -> Result<(), Error> {
        let _guard = self.inode_segment_mutex.lock().await;
        let current = self.ctx.state.lock().allocator.inode_segment();
        if let Some(segment) = current
            && self.has_free_inodes(segment).await?
        {
            // Another operation has already switched segments.
            return Ok(());
        }
        let _no_check = self.exclude_check(LOCK_NEW_INODE_SEGMENT).await?;
        let own = self.exclusive_locks();
        let mut search = Search::default();
        let mut last = None;
        while let Some(segment) =
            search.next(&self.ctx.world, &*self.ctx.disk, INODE_SEGMENTS, last).await?
        {
            last = Some(segment);
            if Some(segment) == current {
                continue;
            }
            let span = segment.inode_locks();
            let only_read = self.shared_directories_in(span);
            let Some(_pin) = self.ctx.try_acquire(span).await? else { continue };
            self.release_later(only_read);
            if let Some(own) = &own {
                self.note_extra_locks(segment, own).await?;
            }
            self.adopt_orphans_in(segment).await?;
            if !self.has_free_inodes(segment).await? {
                continue;
            }
            // With these locks, no other mount can open a file of the segment unnoticed.
            let open_locks = segment.open_locks();
            drop(self.ctx.try_acquire(open_locks).await?);
            self.ctx.state.lock().allocator.use_inode_segment(segment);
            return Ok(());
        }
        Err(Error::NoSpace)
    }

    /// The locks of the oldest directories under `span` that this mount has only read. They must not
    /// stay exclusive with their segment, because a silent session cannot forfeit such a lock.
    fn shared_directories_in(&self, span: Span) -> Vec<Name> {
        let Some(range) = inodes_in(span).filter(|_| self.ctx.outage.timeout().is_some()) else {
            return Vec::new();
        };
        let state = self.ctx.state.lock();
        let cached = state.cache.inodes_in(range);
        cached
            .filter(|(_, it)| it.inode.file_type() == Some(FileType::Directory))
            .map(|(ino, _)| ino.lock())
            .filter(|name| self.ctx.locks.granted(*name, Mode::Exclusive).is_none())
            .take(MAX_RELEASED_DIRECTORIES)
            .collect()
    }

    /// Releases `names` once the running operations have unpinned them.
    fn release_later(&self, names: Vec<Name>) {
        for name in names {
            let locks = Arc::clone(&self.ctx.locks);
            // After an error, the lock ends with the session.
            let release = async move { drop(locks.give_up(Span::one(name)).await) };
            self.ctx.world.spawn("release directory", release);
        }
    }

    /// Records the existing files of a `segment` that was just locked, except those in `own`. Their locks
    /// become shared at the next pause between changes.
    async fn note_extra_locks(
        &self,
        segment: SegmentNo,
        own: &RangeSet<Name>,
    ) -> Result<(), Error> {
        let bitmap = self.bitmap(segment.inode_map(), segment.inode_map_lock()).await?;
        let files = bitmap.ones().filter_map(|bit| InodeNo::new(segment, bit));
        let files: Vec<InodeNo> = files.filter(|ino| !own.contains(&ino.lock())).collect();
        self.ctx.state.lock().prefetch.upgrades.add_extra(&files);
        Ok(())
    }

    /// The locks that are held exclusively, or `None` if the session does not outlast its lease.
    fn exclusive_locks(&self) -> Option<RangeSet<Name>> {
        self.ctx.outage.timeout()?;
        let held = self.ctx.locks.all_held().into_iter().filter(|it| it.mode == Mode::Exclusive);
        Some(held.map(|it| it.span.start()..it.span.end()).collect())
    }

    /// Pins `lock`, which excludes a file system check while a segment is being taken. The check
    /// also locks unused segments. Skipping those would leave a gap beyond which no scan looks.
    async fn exclude_check(&self, lock: Name) -> Result<Pin, Error> {
        self.ctx.acquire(Span::one(lock), Mode::Shared).await
    }

    async fn has_free_inodes(&self, segment: SegmentNo) -> Result<bool, Error> {
        let bitmap = self.bitmap(segment.inode_map(), segment.inode_map_lock()).await?;
        Ok(bitmap.count() < BITMAP_BITS - 1 && bitmap.find_free(1, BITMAP_BITS, 1).is_some())
    }

    /// The current content of a bitmap. Pins its lock if that is missing or the load keeps being
    /// invalidated.
    async fn bitmap(&self, at: Offset, lock: Name) -> Result<Bitmap, Error> {
        for _ in 0..16 {
            {
                let mut state = self.ctx.state.lock();
                let mut tx = Tx::new(&self.ctx, &mut state, Access::Plan);
                match tx.bitmap(at, lock) {
                    Ok(bitmap) => return Ok(bitmap.clone()),
                    Err(Stop::Fail(error)) => return Err(error),
                    Err(Stop::Need(Need::Lock(..))) => break,
                    Err(Stop::Need(_)) => {}
                }
            }
            self.loader.load_page(at, lock, PageKind::Bitmap, Access::Plan).await?;
        }
        let _pin = self.ctx.acquire(Span::one(lock), Mode::Exclusive).await?;
        loop {
            {
                let mut state = self.ctx.state.lock();
                // A stopped mount may never cache the page.
                state.status.check()?;
                let mut tx = Tx::new(&self.ctx, &mut state, Access::Plan);
                match tx.bitmap(at, lock) {
                    Ok(bitmap) => return Ok(bitmap.clone()),
                    Err(Stop::Fail(error)) => return Err(error),
                    Err(Stop::Need(_)) => {}
                }
            }
            self.loader.load_page(at, lock, PageKind::Bitmap, Access::Plan).await?;
        }
    }

    /// Queues the orphans of `segment`, which a dead mount may have left.
    async fn adopt_orphans_in(&self, segment: SegmentNo) -> Result<(), Error> {
        let bitmap = self.bitmap(segment.orphan_map(), segment.inode_map_lock()).await?;
        let mut state = self.ctx.state.lock();
        for bit in bitmap.ones() {
            let Some(ino) = InodeNo::new(segment, bit) else { continue };
            let is_open = state.open_files.is_open(ino);
            state.reclaim.add_unlinked(ino, is_open);
        }
        if state.reclaim.has_orphans() {
            self.ctx.signals.reclaim.notify_one();
        }
        Ok(())
    }

    /// Implements [`crate::Fs::adopt_orphans`].
    pub(crate) async fn adopt_orphans(&self) -> Result<(), Error> {
        let current = self.ctx.state.lock().allocator.inode_segment();
        match current {
            Some(segment) => self.adopt_orphans_in(segment).await,
            None => Ok(()),
        }
    }

    /// Switches to another space segment that is not held.
    ///
    /// The work runs in a separate task, so that the segment stays pinned after the caller's
    /// timeout. A discard in flight could otherwise clear data of the segment's next owner.
    pub(crate) async fn take_space_segment(&self) -> Result<(), Error> {
        let this = self.weak_self.upgrade().ok_or(Error::Closed)?;
        let (sender, receiver) = oneshot::channel();
        self.ctx.world.spawn("take a space segment", async move {
            let _guard = this.space_segment_mutex.lock().await;
            // Callers that timed out in the queue must not each use up a segment.
            if !sender.is_closed() {
                let _ = sender.send(this.switch_space_segment().await);
            }
        });
        receiver.await.unwrap_or(Err(Error::Closed))
    }

    /// Must run under the `space_segment` mutex, and must not be cancelled.
    async fn switch_space_segment(&self) -> Result<(), Error> {
        let _no_check = self.exclude_check(LOCK_NEW_SPACE_SEGMENT).await?;
        // The current segment is full, or was lost to a mount that freed an extent in it.
        let (mut search, mut last) = self.ctx.state.lock().allocator.space_search();
        while let Some(segment) =
            search.next(&self.ctx.world, &*self.ctx.disk, SPACE_SEGMENTS, last).await?
        {
            last = Some(segment);
            let lock = segment.space_lock();
            let span = Span::one(lock);
            let Some(_pin) = self.ctx.try_acquire(span).await? else { continue };
            self.discard_stale_extents(segment).await?;
            self.ctx.state.lock().allocator.use_space_segment(
                segment,
                if search.is_new(segment) { Search::default() } else { search },
            );
            return Ok(());
        }
        self.ctx.state.lock().allocator.restart_space_search();
        Err(Error::NoSpace)
    }

    /// Implements [`crate::Fs::clean_dirty_segments`].
    pub(crate) async fn clean_dirty_segments(&self) -> Result<(), Error> {
        let Some(request) = dirty_segments::read_request(&*self.ctx.disk).await? else {
            return Ok(());
        };
        for segment in dirty_segments::list(&*self.ctx.disk).await? {
            self.driver.run(|tx| tx.prepare_change()).await?;
            let _guard = self.space_segment_mutex.lock().await;
            let _pin = self.ctx.acquire(Span::one(segment.space_lock()), Mode::Exclusive).await?;
            self.discard_stale_extents(segment).await?;
        }
        dirty_segments::end_request(&*self.ctx.disk, &request).await
    }

    /// If `segment` is dirty, discards all its free extents.
    async fn discard_stale_extents(&self, segment: SegmentNo) -> Result<(), Error> {
        let head = segment.space_head();
        let lock = segment.space_lock();
        if !self.bitmap(head, lock).await?.is_dirty() {
            return Ok(());
        }
        let mut free = Vec::new();
        for class in 0..=MAX_CLASS {
            let bitmap = self.bitmap(segment.extent_bitmap(ExtentKind::Data, class), lock).await?;
            for (from, to) in bitmap.gaps(class_slots(class)) {
                let Some(extent) = Extent::new(ExtentKind::Data, class, segment, from) else {
                    continue;
                };
                free.push((extent.address(), u64::from(to - from) * extent.bytes()));
            }
        }
        self.ctx.settling_writes(self.ctx.discard_all(&free)).await?;
        let state = &mut *self.ctx.state.lock();
        if let Some(page) = state.cache.page_mut(head)
            && self.ctx.locks.granted(lock, Mode::Exclusive).is_some()
        {
            let base = page.content.clone();
            if let Content::Bitmap(bitmap) = &mut page.content {
                bitmap.set_dirty(false);
            }
            state.journal.page_changed(&mut state.cache, head, Some(base));
        }
        Ok(())
    }
}
