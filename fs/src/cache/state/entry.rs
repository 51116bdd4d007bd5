//! The entries of the cache: inodes and metadata pages.

use std::ops::Range;

use blockstore::{Offset, PAGE};
use lockservice::Name;

use crate::{
    cache::state::file_pages::{FilePages, disk_ranges, on_disk},
    error::Error,
    layout::{
        bitmap::Bitmap,
        dirpage::DirPage,
        geometry::ExtentKind,
        inode::{FileType, InodeBlock},
        quota::Charge,
        text::TextPage,
        version::Version,
    },
};

/// A cached inode with its file pages.
pub(crate) struct CachedInode {
    /// The inode as it may be journaled: a file's extents and size cover only flushed data.
    pub inode: InodeBlock,
    /// The file size that applications see, dirty data included.
    pub size: u64,
    pub data: FilePages,
    /// The inode has changed since the last journal record. Maintained by `JournalState`.
    pub changed: bool,
    /// A write-back, hole punch or reclaim is in flight, so the extents and the size must not
    /// shrink. Maintained by `WritebackQueue`.
    pub busy: bool,
    /// The extents may hold stale bytes past the end of the file, which must be discarded before
    /// the file grows.
    pub stale_past_eof: bool,
    /// The dirty data may include an append, of which a crash must keep all or nothing.
    pub has_appends: bool,
    /// A program has synced the file, and probably will again.
    pub was_synced: bool,
    /// Pages that are being discarded. They read as zeros whatever the disk still holds.
    pub discarding: Range<u64>,
    /// The file's key in the write-back queue, if it is queued.
    pub(crate) queue_key: Option<u64>,
    /// The reference bit for CLOCK eviction.
    pub referenced: bool,
    /// Changes whenever the file's data on disk may change. A load that began in an earlier epoch
    /// discards its result.
    pub disk_epoch: u64,
    /// A write-back error that has not been reported yet.
    pub error: Option<Error>,
    /// The last write-back failed for lack of space. Reporting the error does not reset this.
    pub hit_enospc: bool,
    /// A failed write-back left dirty data when the snapshot barrier was released, and the inode has
    /// not changed since. A retry must change the inode, or read replicas would miss what it writes.
    pub needs_new_version: bool,
    /// What the mount's ledger counts for the inode now. Maintained by `Ledger`.
    pub charge: Option<Charge>,
    /// What the ledger counts for the inode as last journaled. Maintained by `Ledger`.
    pub(crate) journaled_charge: Option<Charge>,
    /// The number of cached metadata pages of this inode. They are evicted before the inode.
    pub(super) metadata_pages: u32,
}

impl CachedInode {
    pub(super) fn new(inode: InodeBlock, is_new: bool, disk_epoch: u64) -> Self {
        let charge = Charge::of(&inode, inode.size).filter(|_| !is_new);
        Self {
            size: inode.size,
            charge,
            journaled_charge: charge,
            stale_past_eof: !is_new && inode.extents().next().is_some(),
            inode,
            data: FilePages::default(),
            changed: false,
            busy: false,
            has_appends: false,
            was_synced: false,
            discarding: 0..0,
            queue_key: None,
            referenced: true,
            disk_epoch,
            error: None,
            hit_enospc: false,
            needs_new_version: false,
            metadata_pages: 0,
        }
    }

    /// Whether the entry holds anything besides a clean inode.
    pub(super) fn is_pinned(&self) -> bool {
        self.changed
            || self.busy
            || self.queue_key.is_some()
            || self.error.is_some()
            || self.metadata_pages > 0
            || !self.data.is_empty()
    }

    pub(crate) fn is_regular(&self) -> bool {
        self.inode.file_type() == Some(FileType::Regular)
    }

    /// Whether the disk may hold data for `page`.
    pub(crate) fn on_disk(&self, page: u64) -> bool {
        !self.discarding.contains(&page) && on_disk(&self.inode, page) && self.may_have_data(page)
    }

    /// Whether `page` must be loaded before it can be read.
    pub(crate) fn is_missing(&self, page: u64) -> bool {
        !self.data.runs.has(page) && self.on_disk(page)
    }

    /// Those of `pages` that must be loaded before they can be read.
    pub(crate) fn missing_in(&self, pages: Range<u64>) -> impl Iterator<Item = u64> {
        self.data.runs.absent_in(pages).flatten().filter(|page| self.on_disk(*page))
    }

    /// Whether the file has dirty pages, or a size that its inode does not record yet.
    pub(crate) fn needs_write_back(&self) -> bool {
        self.data.dirty_bytes() > 0 || (self.is_regular() && self.size != self.inode.size)
    }

    /// The disk ranges to discard before write-back extends the file over stale bytes. There are
    /// none if dirty pages overwrite the whole extension, as they do after appends.
    pub(crate) fn stale_ranges(&self) -> Vec<(Offset, u64)> {
        let grows = self.stale_past_eof && self.size > self.inode.size;
        let old_end = self.inode.size.next_multiple_of(PAGE);
        let added = old_end / PAGE..self.size.div_ceil(PAGE);
        if !grows || self.data.runs.not_dirty_in(added).next().is_none() {
            return Vec::new();
        }
        disk_ranges(&self.inode, old_end, u64::MAX)
    }

    /// The address ranges of the extended attributes and of a long symlink target.
    pub(crate) fn text_ranges(&self) -> impl Iterator<Item = Range<Offset>> + use<> {
        let is_symlink = self.inode.file_type() == Some(FileType::Symlink);
        let extents = self.inode.extent(0).filter(|_| is_symlink).into_iter();
        let extents = extents.chain(self.inode.xattr_extents());
        extents.map(|extent| extent.address()..Offset(extent.address().0 + extent.bytes()))
    }

    /// The address ranges of the inode's metadata pages.
    pub(super) fn metadata_ranges(&self) -> Vec<Range<Offset>> {
        self.inode
            .extents()
            .map(|(_, extent)| extent)
            .chain(self.inode.xattr_extents())
            .filter(|extent| extent.kind() == ExtentKind::Metadata)
            .map(|extent| extent.address()..Offset(extent.address().0 + extent.bytes()))
            .collect()
    }
}

/// The decoded content of a metadata page.
#[derive(Clone)]
pub(crate) enum Content {
    Directory(DirPage),
    Bitmap(Bitmap),
    /// A long symlink target, or extended attributes.
    Text(TextPage),
}

impl Content {
    pub(crate) fn bytes(&self) -> &[u8] {
        match self {
            Self::Directory(page) => page.bytes(),
            Self::Bitmap(bitmap) => bitmap.bytes(),
            Self::Text(page) => page.bytes(),
        }
    }

    /// Whether this is a bitmap that was never journaled and has no bit set.
    pub(crate) fn is_blank(&self) -> bool {
        matches!(self, Self::Bitmap(bitmap) if bitmap.is_blank())
    }

    pub(crate) fn set_version(&mut self, version: Version) {
        match self {
            Self::Directory(page) => page.set_version(version),
            Self::Bitmap(bitmap) => bitmap.set_version(version),
            Self::Text(page) => page.set_version(version),
        }
    }
}

/// A cached metadata page. `JournalState` maintains `base`, `changed` and `record_bytes`.
pub(crate) struct CachedPage {
    pub content: Content,
    /// The lock that protects the page.
    pub lock: Name,
    /// The content as last journaled, if the page has changed since. Without it, the next record
    /// holds the whole page instead of a delta.
    pub(crate) base: Option<Content>,
    /// The page has changed since the last journal record.
    pub(crate) changed: bool,
    /// An upper bound on the bytes that the change takes in the next record.
    pub(crate) record_bytes: u64,
    /// The reference bit for CLOCK eviction.
    pub referenced: bool,
    /// Identifies the page in the eviction clock.
    pub(super) key: u64,
}

impl CachedPage {
    pub(super) const fn new(content: Content, lock: Name, key: u64) -> Self {
        Self { content, lock, base: None, changed: false, record_bytes: 0, referenced: true, key }
    }
}
