//! Decides which parts of a directory's listing carry attributes.
//!
//! A program such as `du` lists a whole directory before it uses the attributes, so the kernel cannot
//! tell whether they are wanted. They take a lock and a kernel inode for each file. So a long listing
//! has them only in its first replies, and again after each lookup in the directory.

use std::collections::VecDeque;

use fuse::Ino;

/// The replies with attributes at the start of a listing. Each has up to 192 entries.
const FIRST_REPLIES: u32 = 32;
/// The most directories that are tracked.
const MAX_LISTINGS: usize = 64;

struct Listing {
    directory: Ino,
    /// The replies that may still carry attributes, and their number at the last renewal.
    remaining: u32,
    granted: u32,
}

/// The latest listings of a mount, oldest first.
#[derive(Default)]
pub(crate) struct Listings(VecDeque<Listing>);

impl Listings {
    /// Whether the entries after `cookie` should have their attributes.
    pub(crate) fn wants_attributes(&mut self, directory: Ino, cookie: u64) -> bool {
        let known = self.0.iter().rposition(|it| it.directory == directory);
        let known = known.and_then(|index| self.0.remove(index)).filter(|_| cookie != 0);
        let listing = known.unwrap_or(Listing {
            directory,
            remaining: FIRST_REPLIES,
            granted: FIRST_REPLIES,
        });
        let is_wanted = listing.remaining > 0;
        self.0.drain(..(self.0.len() + 1).saturating_sub(MAX_LISTINGS));
        self.0.push_back(Listing { remaining: listing.remaining.saturating_sub(1), ..listing });
        is_wanted
    }

    /// Notes that the kernel lacked an entry of `directory`.
    pub(crate) fn note_lookup(&mut self, directory: Ino) {
        if let Some(it) =
            self.0.iter_mut().find(|it| it.directory == directory && it.remaining == 0)
        {
            it.granted = it.granted.saturating_mul(2);
            it.remaining = it.granted;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
