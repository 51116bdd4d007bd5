//! Who leaves memory when the cap is reached: a clock over inodes, metadata pages and file pages.
//! Only what is clean can leave; each call looks at a bounded number of things.
//!
//! What cannot leave has shares of the cap. Write-out begins when changed metadata takes an eighth
//! of it, or logged metadata an eighth; `throttle` sets the share of unwritten files. All changes
//! wait when these three take seven eighths.

use std::pin::pin;

use blockstore::{Offset, PAGE};
use futures_util::future::select;

use crate::{
    background::Cut,
    error::Error,
    fs::Fs,
    layout::geometry::InodeNo,
    state::{INODE_COST, PAGE_COST, State},
};

/// A thing that can leave.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Key {
    Inode(InodeNo),
    Page(Offset),
    /// A page of a file, and the number that it got when it came.
    Data(InodeNo, u64, u64),
    /// The same for an extent, by its first page.
    Extent(InodeNo, u64, u64),
}

/// Things that one call looks at when the cap is kept but for a little; and at most: each is about
/// a hundred nanoseconds under the mutex.
const STEPS: u64 = 64;
const MOST_STEPS: u64 = 8192;
/// Keys that may be in the clock without a thing to them before they are swept out.
const STALE: usize = 4096;

impl Fs {
    /// Starts the write-out of whatever has more than its share, and admits waiting writers.
    pub(crate) fn relieve(&self, state: &mut State) {
        let cap = self.config.cache_bytes;
        self.admit_writers(state);
        if state.data_presses(cap) {
            self.signals.data.notify_one();
        }
        if state.changed_cost() > cap / 8 {
            self.signals.push.notify_one();
        }
        if state.logged_cost() > cap / 8 {
            self.signals.home.notify_one();
        }
    }

    /// Brings all metadata through the log into its place, and waits for that as long as it overflows.
    pub(crate) async fn place_metadata(&self) -> Result<(), Error> {
        let placed = pin!(async {
            self.push().await?;
            self.write_home(Cut::Later).await
        });
        let fits = pin!(self.settled(|state| !state.metadata_overflows(self.config.cache_bytes)));
        select(fits, placed).await.factor_first().0
    }
}

impl State {
    /// Makes room until `cap` is kept, as far as a bounded effort goes; says whether it is kept.
    pub(crate) fn evict(&mut self, cap: u64) -> bool {
        let over = self.memory().saturating_sub(cap);
        if over == 0 {
            return true;
        }
        // A thing that was used since is passed over once.
        let steps = (STEPS + 3 * over / 4096).min(MOST_STEPS);
        for _ in 0..steps {
            let Some(key) = self.clock.pop_front() else { break };
            let stays = match key {
                Key::Inode(ino) => self.inode_stays(ino),
                Key::Page(at) => self.page_stays(at),
                Key::Data(ino, page, key) => self.data_stays(ino, page, key),
                Key::Extent(ino, first, key) => self.extent_stays(ino, first, key),
            };
            if stays {
                self.clock.push_back(key);
            }
            if self.memory() <= cap {
                return true;
            }
        }
        false
    }

    /// Sweeps keys out of the clock whose thing went on another way, some of them; says whether
    /// there are more to look at.
    pub(crate) fn sweep_clock(&mut self) -> bool {
        if self.sweep == 0 {
            if self.clock.len() <= 2 * self.swept + STALE {
                return false;
            }
            self.sweep = self.clock.len();
        }
        for _ in 0..self.sweep.min(1024) {
            self.sweep -= 1;
            let Some(key) = self.clock.pop_front() else { break };
            let there = match key {
                Key::Inode(ino) => self.inodes.contains_key(&ino),
                Key::Page(at) => self.pages.contains_key(&at),
                Key::Data(ino, page, key) => {
                    let found = self.inodes.get(&ino).and_then(|slot| slot.data.get(page));
                    found.is_some_and(|page| page.key == key)
                }
                Key::Extent(ino, first, key) => self
                    .inodes
                    .get(&ino)
                    .is_some_and(|slot| slot.data.extents().has(first * PAGE, key)),
            };
            if there {
                self.clock.push_back(key);
            }
        }
        self.swept = self.clock.len();
        self.sweep > 0
    }

    /// Bytes that count against the cap. A changed page is there a second time, as the log knows it.
    pub(crate) fn memory(&self) -> u64 {
        self.cached + self.changed_pages.len() as u64 * PAGE_COST + self.logged_cost()
    }

    /// Bytes that stay until files are written back.
    pub(crate) fn unwritten_cost(&self) -> u64 {
        self.dirty_bytes + self.dirty.len() as u64 * INODE_COST
    }

    /// Bytes that stay until the log is pushed.
    fn changed_cost(&self) -> u64 {
        self.changed_inodes.len() as u64 * INODE_COST
            + self.changed_pages.len() as u64 * 2 * PAGE_COST
    }

    /// Bytes that stay until what the log has is written in place.
    fn logged_cost(&self) -> u64 {
        self.home.cost() + self.homing.cost() + self.inline.bytes()
    }

    /// Whether a change must wait for [`Fs::place_metadata`]. Not on a full disk: it may be the one that makes space.
    pub(crate) fn metadata_overflows(&self, cap: u64) -> bool {
        let left = (cap / 8 * 7).saturating_sub(self.unwritten_cost());
        !self.full && self.changed_cost() + self.logged_cost() > left.max(cap / 8)
    }

    fn inode_stays(&mut self, ino: InodeNo) -> bool {
        let Some(slot) = self.inodes.get_mut(&ino) else { return false };
        if std::mem::take(&mut slot.touched) {
            return true;
        }
        let busy = slot.changed
            || slot.writing
            || slot.dirty.is_some()
            || slot.failed.is_some()
            || slot.pages > 0
            || !slot.data.is_empty();
        if busy {
            return true;
        }
        self.cached -= INODE_COST + slot.data.bytes();
        self.inodes.remove(&ino);
        false
    }

    fn page_stays(&mut self, at: Offset) -> bool {
        let Some(page) = self.pages.get_mut(&at) else { return false };
        if std::mem::take(&mut page.touched) || page.changed {
            return true;
        }
        self.remove_page(at);
        false
    }

    fn extent_stays(&mut self, ino: InodeNo, first: u64, key: u64) -> bool {
        let Some(slot) = self.inodes.get_mut(&ino) else { return false };
        let delta = slot.data.evict_extent(first, key);
        let stays = slot.data.extents().has(first * PAGE, key);
        self.account(delta);
        stays
    }

    fn data_stays(&mut self, ino: InodeNo, page: u64, key: u64) -> bool {
        let Some(slot) = self.inodes.get_mut(&ino) else { return false };
        let Some(found) = slot.data.get_mut(page).filter(|found| found.key == key) else {
            return false;
        };
        if std::mem::take(&mut found.touched) {
            return true;
        }
        match slot.data.evict(page) {
            Some(delta) => {
                self.account(delta);
                false
            }
            None => true,
        }
    }
}
