//! The disk space that the volume map has granted to a mount, and how much of it is left.

mod copies;

use blockstore::{PAGE, SpaceRequest};

pub(crate) use self::copies::BlockCopies;

/// The credit that a mount asks for when it needs space.
pub(crate) const TARGET_CREDIT: u64 = 256 << 20;
/// Ticks between two checks for unused credit.
const REVIEW_TICKS: u32 = 5;
/// The pages that metadata operations may still take after the disk is full. Each counts as at least
/// one. Cleaning up needs some names and directories, but more could use up the space that deleting
/// them needs.
const MAX_OVERDRAFT_PAGES: u64 = 1000;

/// The space accounting of a mount.
///
/// Invariant: space is charged before data becomes dirty, so the grant covers `available`, the
/// dirty data and `spent`. Overdrafts are the only exception.
#[derive(Default)]
pub(crate) struct SpaceCredit {
    /// Bytes that may be dirtied before the mount must ask again.
    available: u64,
    /// Bytes that write-back has added to the disk since the last request.
    spent: u64,
    has_grant: bool,
    /// Credit was charged since the last review.
    recently_used: bool,
    ticks_since_review: u32,
    /// The pages overdrawn since the last request for space that succeeded.
    overdraft_pages: u64,
    /// A snapshot may keep the old version of a block, so an overwrite takes space too.
    has_snapshots: bool,
    pub copies: BlockCopies,
}

impl SpaceCredit {
    pub(crate) const fn covers(&self, bytes: u64) -> bool {
        bytes <= self.available
    }

    /// Takes `bytes` from the credit. Returns `false`, and takes nothing, if there is too little.
    pub(crate) const fn try_charge(&mut self, bytes: u64) -> bool {
        if !self.covers(bytes) {
            return false;
        }
        self.available -= bytes;
        self.recently_used |= bytes > 0;
        true
    }

    /// Raises the credit to `bytes` on a full disk, within [`MAX_OVERDRAFT_PAGES`].
    pub(crate) fn try_overdraw(&mut self, bytes: u64) -> bool {
        let pages = self.overdraft_pages + (bytes / PAGE).max(1);
        if pages > MAX_OVERDRAFT_PAGES {
            return false;
        }
        self.overdraft_pages = pages;
        self.available = self.available.max(bytes);
        true
    }

    pub(crate) const fn record_spent(&mut self, bytes: u64) {
        self.spent += bytes;
    }

    pub(crate) const fn has_snapshots(&self) -> bool {
        self.has_snapshots
    }

    /// What is known of the blocks that snapshots keep; `None` without snapshots.
    pub(crate) fn shared_blocks(&self) -> Option<&BlockCopies> {
        self.has_snapshots.then_some(&self.copies)
    }

    pub(crate) const fn set_has_snapshots(&mut self, has_snapshots: bool) {
        self.has_snapshots = has_snapshots;
    }

    /// The request that returns the grant, if there is one. It reports what was written, because the
    /// servers may not have, and the map would grant that space again.
    pub(crate) fn final_request(&mut self) -> Option<SpaceRequest> {
        let spent = std::mem::take(&mut self.spent);
        self.has_grant.then(|| SpaceRequest { spent, ..SpaceRequest::default() })
    }

    /// Counts a tick. When a review is due, returns the credit to keep: none if the mount has been
    /// idle. An active mount renews its grant, which shrinks when free space has become scarce.
    pub(crate) fn tick(&mut self) -> Option<u64> {
        self.ticks_since_review += 1;
        if !self.has_grant || self.ticks_since_review < REVIEW_TICKS {
            return None;
        }
        self.ticks_since_review = 0;
        let was_used = std::mem::take(&mut self.recently_used);
        Some(if was_used { self.available.min(TARGET_CREDIT) } else { 0 })
    }

    /// Builds a request for between `min` and `max` bytes beyond the `dirty` bytes.
    pub(crate) fn begin_request(&mut self, dirty: u64, min: u64, max: u64) -> SpaceRequest {
        let [holds, least, most] =
            [self.available, min, max].map(|more| dirty.saturating_add(more));
        SpaceRequest { spent: std::mem::take(&mut self.spent), holds, least, most }
    }

    /// Applies a grant of `granted` bytes to a request for at least `min`. Data that was dirtied or
    /// written back during the request counts against the grant.
    pub(crate) const fn apply_grant(&mut self, granted: u64, dirty: u64, min: u64) {
        self.available = granted.saturating_sub(dirty + self.spent);
        self.has_grant = granted > 0;
        if min > 0 {
            self.overdraft_pages = 0;
        }
    }
}
