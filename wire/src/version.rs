//! Versions: one number for whatever processes of different releases share, on the wire, in replicated logs
//! and on their disks. A release speaks and reads a window of them, so that a cluster is upgraded one process
//! after the other. What changes from one to the next is not known here.

use std::fmt;

/// A version of the protocol and of all formats.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Version(pub u16);

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// The versions that a process speaks, reads and writes, both ends included.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Versions {
    /// What it must be able to read and speak.
    pub oldest: Version,
    /// What it writes on its own disk, and speaks with whoever knows it.
    pub newest: Version,
}

/// Those of this release. Whoever changes a message or a format in a way that the release before does not
/// understand raises `newest`, and leaves `oldest` at that release's `newest`.
pub const VERSIONS: Versions = Versions { oldest: Version(4), newest: Version(5) };

impl Versions {
    /// Whether it is one of them.
    #[must_use]
    pub fn contains(self, version: Version) -> bool {
        (self.oldest..=self.newest).contains(&version)
    }

    /// The newest that both sides know.
    #[must_use]
    pub fn common(self, theirs: Self) -> Option<Version> {
        let newest = self.newest.min(theirs.newest);
        (newest >= self.oldest.max(theirs.oldest)).then_some(newest)
    }

    /// Those of the release that would come next: what tests of an upgrade run.
    #[must_use]
    pub const fn next(self) -> Self {
        Self { oldest: self.newest, newest: Version(self.newest.0 + 1) }
    }

    /// Why something of `version` cannot be used, and the remedy.
    #[must_use]
    pub fn explain_unsupported(self, version: Version) -> String {
        let remedy = if version > self.newest {
            "run the release that wrote it, or a newer one"
        } else {
            "run a release between the two first"
        };
        format!("it has version {version} and this program knows {self}: {remedy}")
    }
}

impl fmt::Display for Versions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.oldest, self.newest)
    }
}

impl Versions {
    /// Reads what [`fmt::Display`] writes.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (oldest, newest) = text.split_once('-')?;
        let (oldest, newest) = (Version(oldest.parse().ok()?), Version(newest.parse().ok()?));
        (oldest <= newest).then_some(Self { oldest, newest })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn window(oldest: u16, newest: u16) -> Versions {
        Versions { oldest: Version(oldest), newest: Version(newest) }
    }

    #[test]
    fn two_releases_speak_the_newest_that_both_know_or_nothing() {
        assert_eq!(window(1, 2).common(window(2, 3)), Some(Version(2)));
        assert_eq!(window(1, 5).common(window(2, 3)), Some(Version(3)));
        assert_eq!(window(1, 1).common(window(2, 3)), None);
        assert_eq!(window(2, 3).common(window(1, 1)), None);
        assert_eq!(VERSIONS.common(VERSIONS.next()), Some(VERSIONS.newest));
        assert_eq!(VERSIONS.common(VERSIONS.next().next()), None);
    }

    #[test]
    fn a_window_is_read_back_and_one_that_is_upside_down_is_none() {
        assert_eq!(Versions::parse(&window(3, 17).to_string()), Some(window(3, 17)));
        for odd in ["", "3", "3-", "-3", "4-3", "1-2-3", "1-70000"] {
            assert_eq!(Versions::parse(odd), None, "{odd}");
        }
    }
}
