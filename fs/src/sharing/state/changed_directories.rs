//! The directories that a mount changes in turns with others.

use std::collections::VecDeque;

use crate::layout::geometry::InodeNo;

const MAX_DIRECTORIES: usize = 8;
/// The misses in a row that a change must have followed. A guess after fewer would give readers
/// exclusive locks, which a silent mount cannot forfeit without losing its session.
const MIN_TURNS: u32 = 2;

struct Directory {
    ino: InodeNo,
    /// The misses in a row that followed a change.
    turns: u32,
    has_changed_since_miss: bool,
}

/// The latest first.
#[derive(Default)]
pub(crate) struct ChangedDirectories(VecDeque<Directory>);

impl ChangedDirectories {
    pub(crate) fn add(&mut self, ino: InodeNo) {
        let position = self.0.iter().position(|it| it.ino == ino);
        let turns = position.and_then(|index| self.0.remove(index)).map_or(0, |it| it.turns);
        self.0.truncate(MAX_DIRECTORIES - 1);
        self.0.push_front(Directory { ino, turns, has_changed_since_miss: true });
    }

    /// Records that another mount has the lock of `ino`. Returns whether a change will probably
    /// follow. One wrong guess ends the series, so a mount that polls does not keep taking the lock.
    pub(crate) fn note_miss(&mut self, ino: InodeNo) -> bool {
        let Some(found) = self.0.iter_mut().find(|it| it.ino == ino) else { return false };
        let has_changed = std::mem::take(&mut found.has_changed_since_miss);
        found.turns = if has_changed { found.turns.saturating_add(1) } else { 0 };
        found.turns > MIN_TURNS
    }
}
