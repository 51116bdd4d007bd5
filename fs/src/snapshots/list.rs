//! The list of snapshots that a mount has cached, and when it last changed. That is the
//! modification time of `.snapshots`.
//!
//! The catalog does not record when a snapshot was deleted, so this is the time at which this mount
//! first saw the list.

use std::sync::Arc;

use world::{Time, Wall};

/// The latest list of snapshots that a mount has read.
#[derive(Clone, Default)]
pub(crate) struct SeenList {
    /// The id and the name of each snapshot.
    pub(crate) snapshots: Arc<[(u32, String)]>,
    /// Later than for every earlier list, even if the clock was set back.
    pub(crate) modified: Wall,
    /// When the list was requested.
    pub(crate) read_at: Time,
    /// Until then, the list has every change that was reported as complete.
    pub(crate) valid_until: Time,
}

impl SeenList {
    /// Records this list, which has arrived after `previous`. Keeps the one that was requested later.
    pub(crate) fn after(self, previous: Option<Self>) -> Self {
        let modified = match previous {
            Some(previous) if previous.read_at > self.read_at => return previous,
            Some(previous) if previous.snapshots == self.snapshots => previous.modified,
            Some(Self { modified, .. }) if modified >= self.modified => {
                Wall { seconds: modified.seconds.saturating_add(1), ..modified }
            }
            _ => self.modified,
        };
        Self { modified, ..self }
    }

    /// Whether at least half of the lifetime remains, which makes it worth caching for the kernel.
    pub(crate) fn is_fresh(&self, now: Time) -> bool {
        self.valid_until.since(now) > self.valid_until.since(self.read_at) / 2
    }

    pub(crate) fn find(&self, name: &[u8]) -> Option<u32> {
        self.snapshots.iter().find(|(_, listed)| listed.as_bytes() == name).map(|(id, _)| *id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(ids: &[u32]) -> SeenList {
        let snapshots = ids.iter().map(|id| (*id, id.to_string())).collect();
        SeenList { snapshots, ..SeenList::default() }
    }

    #[test]
    fn time_advances_exactly_when_the_list_changes() {
        let mut seen = None;
        let mut read = |ids: &[u32], seconds| {
            let modified = Wall { seconds, ..Wall::default() };
            let next = SeenList { modified, ..list(ids) }.after(seen.take());
            seen.insert(next).modified.seconds
        };
        assert_eq!([read(&[1], 10), read(&[1], 20), read(&[2], 30)], [10, 10, 30]);
        assert_eq!([read(&[2, 3], 30), read(&[3], 5)], [31, 32]);
    }

    #[test]
    fn late_reply_does_not_replace_a_newer_list() {
        let newer = SeenList { read_at: Time(2), ..list(&[2]) };
        let kept = SeenList { read_at: Time(1), ..list(&[1]) }.after(Some(newer));
        assert_eq!([kept.find(b"1"), kept.find(b"2")], [None, Some(2)]);
    }

    #[test]
    fn list_is_renewed_after_half_of_its_lifetime() {
        let seen = SeenList { read_at: Time(100), valid_until: Time(200), ..list(&[]) };
        assert_eq!([149, 150, 300].map(|now| seen.is_fresh(Time(now))), [true, false, false]);
        assert!(!list(&[]).is_fresh(Time::ZERO));
    }
}
