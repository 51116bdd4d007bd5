//! The directories that a mount changes in turns with others.
//!
//! The kernel checks a directory's permissions and looks the name up before it creates a file. If those
//! two requests took the shared lock, the create would have to revoke it from all other mounts that
//! are doing the same. So a mount whose misses were followed by changes *guesses* that the next miss
//! will be too, and takes the exclusive lock at once.

use std::{collections::VecDeque, time::Duration};

use tokio::sync::oneshot;
use world::Time;

use crate::layout::geometry::InodeNo;

const MAX_DIRECTORIES: usize = 8;
/// The most misses that one change causes. A program that has more is also reading the directory.
const MAX_MISSES_PER_CHANGE: u32 = 3;
/// The limit for [`Directory::needed_turns`].
const MAX_NEEDED_TURNS: u32 = 64;
/// A miss that comes this long after the last change is no part of the series.
const MAX_PAUSE: Duration = Duration::from_secs(10);

struct Directory {
    ino: InodeNo,
    changed: Time,
    /// The misses since then.
    misses: u32,
    /// The changes in a row that followed a miss.
    turns: u32,
    /// The turns from which the mount guesses. A wrong guess doubles them, and a right one halves them.
    needed_turns: u32,
    /// Tells the holder of a guessed lock about the next change.
    guess: Option<oneshot::Sender<()>>,
}

impl Directory {
    fn confirm_guess(&mut self) {
        if self.guess.take().is_some_and(|guess| guess.send(()).is_ok()) {
            self.needed_turns = self.needed_turns.div_ceil(2);
        }
    }
}

/// The latest first.
#[derive(Default)]
pub(crate) struct ChangedDirectories(VecDeque<Directory>);

impl ChangedDirectories {
    pub(crate) fn add(&mut self, ino: InodeNo, now: Time) {
        let position = self.0.iter().position(|it| it.ino == ino);
        let new =
            Directory { ino, changed: now, misses: 0, turns: 0, needed_turns: 1, guess: None };
        let mut directory = position.and_then(|index| self.0.remove(index)).unwrap_or(new);
        if std::mem::take(&mut directory.misses) > 0 {
            directory.turns = directory.turns.saturating_add(1);
        }
        directory.confirm_guess();
        directory.changed = now;
        self.0.truncate(MAX_DIRECTORIES - 1);
        self.0.push_front(directory);
    }

    /// Records that a reader lacks the lock of `ino`. If a change will probably follow, returns a
    /// receiver that completes at that change.
    pub(crate) fn note_miss(&mut self, ino: InodeNo, now: Time) -> Option<oneshot::Receiver<()>> {
        let directory = self.get(ino)?;
        directory.misses = directory.misses.saturating_add(1);
        if directory.misses > MAX_MISSES_PER_CHANGE || now.since(directory.changed) > MAX_PAUSE {
            (directory.turns, directory.misses) = (0, 0);
        }
        let is_guessing = directory.guess.as_ref().is_some_and(|guess| !guess.is_closed());
        if directory.turns < directory.needed_turns || is_guessing {
            return None;
        }
        let (sender, receiver) = oneshot::channel();
        directory.guess = Some(sender);
        Some(receiver)
    }

    /// Ends the hold of a guessed lock, because a change of `ino` has arrived.
    pub(crate) fn confirm_guess(&mut self, ino: InodeNo) {
        if let Some(directory) = self.get(ino) {
            directory.confirm_guess();
        }
    }

    /// Ends the series, so that a mount that polls does not keep taking the lock.
    pub(crate) fn note_wrong_guess(&mut self, ino: InodeNo) {
        if let Some(directory) = self.get(ino) {
            (directory.turns, directory.misses) = (0, 0);
            directory.needed_turns = (2 * directory.needed_turns).min(MAX_NEEDED_TURNS);
        }
    }

    fn get(&mut self, ino: InodeNo) -> Option<&mut Directory> {
        self.0.iter_mut().find(|it| it.ino == ino)
    }
}
