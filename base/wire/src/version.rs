//! One version number for the wire protocol, replicated log commands and on-disk formats.
//!
//! A release runs beside the previous one, and opens the files of all.

use std::fmt;

/// A version of the protocol and of all formats.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Version(pub u16);

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// The inclusive range of versions that a process supports.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Versions {
    /// The oldest version that the process can use with a peer.
    pub oldest: Version,
    /// The version that the process writes to disk, and uses with peers that support it.
    pub newest: Version,
}

/// The versions of the previous release and of this one. A message or format change that the previous
/// release cannot read must raise both, once per release.
///
/// Version 10 is not released yet, so further such changes share it.
pub const VERSIONS: Versions = Versions { oldest: Version(9), newest: Version(10) };

/// The version of the first release. Its data must open for ever.
const FIRST_STORED: Version = Version(4);

impl Versions {
    /// The versions of the files that a process with these versions opens.
    #[must_use]
    pub const fn of_files(self) -> Self {
        Self { oldest: FIRST_STORED, ..self }
    }

    /// Returns whether `version` is supported.
    #[must_use]
    pub fn contains(self, version: Version) -> bool {
        (self.oldest..=self.newest).contains(&version)
    }

    /// Returns the newest version that both ranges contain.
    #[must_use]
    pub fn common(self, theirs: Self) -> Option<Version> {
        let newest = self.newest.min(theirs.newest);
        (newest >= self.oldest.max(theirs.oldest)).then_some(newest)
    }

    /// Returns the range of the next release, for upgrade tests.
    #[must_use]
    pub const fn next(self) -> Self {
        Self { oldest: self.newest, newest: Version(self.newest.0 + 1) }
    }

    /// Explains why data of `version` cannot be used, and the remedy.
    #[must_use]
    pub fn explain_unsupported(self, version: Version) -> String {
        let remedy = if version > self.newest {
            "run the release that wrote it, or a newer one"
        } else {
            "no release has written such data"
        };
        format!("it has version {version} and this program supports {self}: {remedy}")
    }
}

impl fmt::Display for Versions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.oldest, self.newest)
    }
}

impl Versions {
    /// Parses the [`fmt::Display`] form.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (oldest, newest) = text.split_once('-')?;
        let (oldest, newest) = (Version(oldest.parse().ok()?), Version(newest.parse().ok()?));
        (oldest <= newest).then_some(Self { oldest, newest })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn versions(oldest: u16, newest: u16) -> Versions {
        Versions { oldest: Version(oldest), newest: Version(newest) }
    }

    #[test]
    fn common_is_newest_shared_version() {
        assert_eq!(versions(1, 2).common(versions(2, 3)), Some(Version(2)));
        assert_eq!(versions(1, 5).common(versions(2, 3)), Some(Version(3)));
        assert_eq!(versions(1, 1).common(versions(2, 3)), None);
        assert_eq!(versions(2, 3).common(versions(1, 1)), None);
        assert_eq!(VERSIONS.common(VERSIONS.next()), Some(VERSIONS.newest));
        assert_eq!(VERSIONS.common(VERSIONS.next().next()), None);
    }

    #[test]
    fn parse_accepts_only_valid_ranges() {
        assert_eq!(Versions::parse(&versions(3, 17).to_string()), Some(versions(3, 17)));
        for invalid in ["", "3", "3-", "-3", "4-3", "1-2-3", "1-70000"] {
            assert_eq!(Versions::parse(invalid), None, "{invalid}");
        }
    }
}
