//! Decides which parts of a directory's listing carry attributes.
//!
//! A program such as `du` lists a whole directory before it uses the attributes, so the kernel cannot
//! tell whether they are wanted. They take a lock and a kernel inode for each file. So a long listing
//! has them only in its first replies, and again after each lookup in the directory.

use std::collections::VecDeque;

use fuse::Ino;
use parking_lot::Mutex;
use world::Time;

use crate::kernel_cache::timing::INSTANTIATE_TIMEOUT;

/// The replies with attributes at the start of a listing. Each has up to 192 entries.
const FIRST_REPLIES: u32 = 32;
/// The most directories that are tracked.
const MAX_LISTINGS: usize = 64;

struct Listing {
    directory: Ino,
    /// The replies that may still carry attributes, and their number at the last renewal.
    remaining: u32,
    granted: u32,
    /// The last reply with attributes.
    replied: Option<Time>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Lookup {
    directory: Ino,
    began: Time,
}

/// The latest listings of a mount, and the lookups that can block them.
#[derive(Default)]
pub(crate) struct Listings {
    /// Oldest first.
    latest: VecDeque<Listing>,
    /// The lookups in progress.
    lookups: Vec<Lookup>,
}

impl Listings {
    /// Whether the entries after `cookie` should have their attributes.
    pub(crate) fn wants_attributes(&mut self, directory: Ino, cookie: u64) -> bool {
        let known = self.latest.iter().rposition(|it| it.directory == directory);
        let known = known.and_then(|index| self.latest.remove(index));
        let replied = known.as_ref().and_then(|it| it.replied);
        let first =
            Listing { directory, remaining: FIRST_REPLIES, granted: FIRST_REPLIES, replied };
        let listing = known.filter(|_| cookie != 0).unwrap_or(first);
        let is_wanted = listing.remaining > 0;
        self.latest.drain(..(self.latest.len() + 1).saturating_sub(MAX_LISTINGS));
        self.latest
            .push_back(Listing { remaining: listing.remaining.saturating_sub(1), ..listing });
        is_wanted
    }

    /// Notes a reply with attributes.
    pub(crate) fn note_reply(&mut self, directory: Ino, now: Time) {
        if let Some(listing) = self.latest.iter_mut().rfind(|it| it.directory == directory) {
            listing.replied = Some(now);
        }
    }

    /// Whether a lookup that began before `time` may keep the kernel from applying a listing. The
    /// kernel stops at an entry whose name another process is looking up.
    pub(crate) fn may_be_blocked_since(&self, time: Time) -> bool {
        self.lookups.iter().filter(|it| it.began <= time).any(|lookup| {
            let listing = self.latest.iter().find(|it| it.directory == lookup.directory);
            let replied = listing.and_then(|it| it.replied);
            replied.is_some_and(|replied| lookup.began < replied + INSTANTIATE_TIMEOUT)
        })
    }

    /// Notes that the kernel lacked an entry of `directory`.
    fn note_lookup(&mut self, directory: Ino) {
        if let Some(it) =
            self.latest.iter_mut().find(|it| it.directory == directory && it.remaining == 0)
        {
            it.granted = it.granted.saturating_mul(2);
            it.remaining = it.granted;
        }
    }
}

/// A lookup, which is in progress until this is dropped.
pub(crate) struct PendingLookup<'a> {
    listings: &'a Mutex<Listings>,
    lookup: Lookup,
}

impl<'a> PendingLookup<'a> {
    pub(crate) fn begin(listings: &'a Mutex<Listings>, directory: Ino, now: Time) -> Self {
        let mut locked = listings.lock();
        locked.note_lookup(directory);
        let lookup = Lookup { directory, began: now };
        locked.lookups.push(lookup);
        Self { listings, lookup }
    }
}

impl Drop for PendingLookup<'_> {
    fn drop(&mut self) {
        let lookups = &mut self.listings.lock().lookups;
        if let Some(index) = lookups.iter().rposition(|it| *it == self.lookup) {
            lookups.swap_remove(index);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn only_a_waiting_lookup_in_its_directory_blocks_a_listing() {
        let listings = Mutex::new(Listings::default());
        let at = |seconds| Time::ZERO + Duration::from_secs(seconds);
        listings.lock().wants_attributes(Ino(7), 0);
        listings.lock().note_reply(Ino(7), at(10));
        let cases = [(7, 9, 10), (7, 11, 11), (7, 11, 10), (8, 9, 10), (7, 20, 30)];
        let blocks = cases.map(|(directory, began, since)| {
            let _lookup = PendingLookup::begin(&listings, Ino(directory), at(began));
            listings.lock().may_be_blocked_since(at(since))
        });
        assert_eq!(blocks, [true, true, false, false, false]);
    }

    #[test]
    fn attributes_continue_only_after_a_lookup() {
        let (mut listings, directory) = (Listings::default(), Ino(7));
        let count = |listings: &mut Listings, first: u64| {
            (first..1000).filter(|cookie| listings.wants_attributes(directory, *cookie)).count()
        };
        assert_eq!(count(&mut listings, 0), 32);
        listings.note_lookup(Ino(8));
        assert_eq!(count(&mut listings, 1), 0);
        listings.note_lookup(directory);
        assert_eq!(count(&mut listings, 1), 64);
        assert_eq!(count(&mut listings, 0), 32);
    }
}
