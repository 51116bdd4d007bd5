//! How a mount serves reads, which its status reports.

use serde::{Deserialize, Serialize};

/// How a mount serves the readers that its daemon cannot inspect. Those are *hidden*.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReadPath {
    /// No reader is hidden.
    #[default]
    Cached,
    /// All read-only descriptors bypass the page cache.
    Direct,
    /// Those of hidden readers bypass the page cache.
    DirectIfHidden,
    /// Hidden readers use the page cache, because the kernel could not map their files otherwise.
    CachedEvenIfHidden,
    /// The daemon cannot open the files of hidden readers, which it must do after a truncation.
    Unreachable,
}

impl ReadPath {
    /// What an operator should know about it.
    #[must_use]
    pub const fn notice(self) -> Option<&'static str> {
        match self {
            Self::Cached => None,
            Self::Direct => Some("reads bypass the page cache, because of the option direct_read"),
            Self::DirectIfHidden => Some(
                "reads bypass the page cache for programs that the daemon cannot inspect, which is \
                 slower; a daemon of root in the host's PID namespace can inspect all",
            ),
            Self::CachedEvenIfHidden => Some(
                "for programs that the daemon cannot inspect, it opens truncated files itself to \
                 correct the page cache",
            ),
            Self::Unreachable => Some(
                "the daemon has no path to its mount, so programs that it cannot inspect can read \
                 zeros from a file that was just truncated",
            ),
        }
    }

    /// How to make it safe, if it is not.
    #[must_use]
    pub fn remedy(self) -> Option<&'static str> {
        (self == Self::Unreachable)
            .then_some("unmount what covers the daemon's mount point, or mount the volume again")
    }
}
