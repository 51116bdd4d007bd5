//! Task identifiers and defaults, shared by coordinators and workers.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// A map or reduce task. The names are part of the journal format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Task {
    Map(u32),
    Reduce(u32),
}

impl Task {
    /// The name of an attempt's working directory and log, such as `m-00003-0`.
    pub(crate) fn label(self, attempt: u32) -> String {
        match self {
            Self::Map(number) => format!("m-{number:05}-{attempt}"),
            Self::Reduce(number) => format!("r-{number:05}-{attempt}"),
        }
    }
}

impl std::fmt::Display for Task {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Map(number) => write!(f, "map {number}"),
            Self::Reduce(number) => write!(f, "reduce {number}"),
        }
    }
}

/// The default task timeout, the same as Hadoop's.
pub(crate) fn default_timeout() -> Duration {
    Duration::from_secs(600)
}
