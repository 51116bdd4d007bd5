//! Decides whether a file is changing behind the kernel's page cache: through another mount, or by
//! appends, which bypass that cache (`docs/internals/kernel-caches.md#direct-io`).

use std::time::Duration;

use world::{Time, Wall};

use crate::saved::SavedInode;

/// A file counts as changing for this long after a change.
const PERIOD: Duration = Duration::from_secs(10);

/// Who has changed a file, and when.
#[derive(Default)]
pub(crate) struct Sharing {
    modified: Wall,
    /// Whether only this mount has changed the file lately, and not by appending.
    is_private: bool,
    /// Until then, a change by this mount does not make the file private.
    shared_until: Time,
}

impl Sharing {
    pub(crate) const fn save_in(&self, saved: &mut SavedInode) {
        saved.modified_seconds = self.modified.seconds;
        saved.is_private = self.is_private;
        saved.shared_until = self.shared_until.0;
    }

    pub(crate) const fn restore(saved: &SavedInode) -> Self {
        let modified = Wall { seconds: saved.modified_seconds, nanos: 0 };
        Self { modified, is_private: saved.is_private, shared_until: Time(saved.shared_until) }
    }

    pub(crate) const fn note_mtime(&mut self, mtime: Wall) {
        self.modified = mtime;
    }

    /// Notes a change by this mount, other than an append.
    pub(crate) fn note_own_change(&mut self, now: Time) {
        self.is_private = now >= self.shared_until;
    }

    /// Notes an append, or that another mount may change the file.
    pub(crate) fn note_shared(&mut self, now: Time) {
        (self.is_private, self.shared_until) = (false, now + PERIOD);
    }

    pub(crate) const fn is_changing(&self, now: Wall) -> bool {
        !self.is_private && now.seconds.abs_diff(self.modified.seconds) <= PERIOD.as_secs()
    }
}

#[cfg(test)]
mod tests {
    use world::{Time, Wall};

    use super::{PERIOD, Sharing};

    #[test]
    fn only_recent_changes_of_other_mounts_count() {
        let (mut file, at) = (Sharing::default(), |seconds| Wall { seconds, nanos: 0 });
        file.note_mtime(at(100));
        assert!(file.is_changing(at(105)) && !file.is_changing(at(111)));
        file.note_own_change(Time::ZERO);
        assert!(!file.is_changing(at(105)));
        file.note_shared(Time::ZERO);
        file.note_own_change(Time(1));
        assert!(file.is_changing(at(105)));
        file.note_own_change(Time::ZERO + PERIOD);
        assert!(!file.is_changing(at(105)));
    }
}
