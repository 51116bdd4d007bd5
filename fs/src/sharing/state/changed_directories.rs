//! The directories that a mount has changed last, and will probably change again.

use std::collections::VecDeque;

use crate::layout::geometry::InodeNo;

const MAX_DIRECTORIES: usize = 8;

/// The latest first.
#[derive(Default)]
pub(crate) struct ChangedDirectories(VecDeque<InodeNo>);

impl ChangedDirectories {
    pub(crate) fn add(&mut self, dir: InodeNo) {
        self.take(dir);
        self.0.truncate(MAX_DIRECTORIES - 1);
        self.0.push_front(dir);
    }

    /// Whether `dir` was changed lately. Each change predicts only one more, so a mount that goes on to
    /// poll the directory does not keep taking its lock.
    pub(crate) fn take(&mut self, dir: InodeNo) -> bool {
        let position = self.0.iter().position(|other| *other == dir);
        position.and_then(|index| self.0.remove(index)).is_some()
    }
}
