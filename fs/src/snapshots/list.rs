//! When the list of snapshots last changed, which is the modification time of `.snapshots`.
//!
//! The catalog does not record when a snapshot was deleted, so this is the time at which this mount
//! first saw the list.

use world::{Time, Wall};

/// The latest list of snapshots that a mount has read.
pub(crate) struct SeenList {
    ids: Vec<u32>,
    /// Later than for every earlier list, even if the clock was set back.
    pub(crate) modified: Wall,
    pub(crate) read_at: Time,
}

impl SeenList {
    /// Records a list that was read after `previous`.
    pub(crate) fn after(previous: Option<Self>, ids: Vec<u32>, read_at: Time, wall: Wall) -> Self {
        let modified = match previous {
            Some(previous) if previous.ids == ids => previous.modified,
            Some(Self { modified, .. }) if modified >= wall => {
                Wall { seconds: modified.seconds.saturating_add(1), ..modified }
            }
            _ => wall,
        };
        Self { ids, modified, read_at }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_advances_exactly_when_the_list_changes() {
        let mut seen = None;
        let mut read = |ids: &[u32], seconds| {
            let wall = Wall { seconds, ..Wall::default() };
            let next = SeenList::after(seen.take(), ids.to_vec(), Time::ZERO, wall);
            seen.insert(next).modified.seconds
        };
        assert_eq!([read(&[1], 10), read(&[1], 20), read(&[2], 30)], [10, 10, 30]);
        assert_eq!([read(&[2, 3], 30), read(&[3], 5)], [31, 32]);
    }
}
