//! What `health` shows beside the verdict.

use std::fmt;

use serde::Serialize;

use crate::format;

/// How much more may go wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Margin {
    /// The fewest current copies that any data has on running servers.
    pub fewest_copies: u32,
    /// How many machines, whichever they are, may fail while all data stays available.
    pub tolerated_failures: u32,
}

impl fmt::Display for Margin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.fewest_copies {
            0 => return f.write_str("none; some data has no copy on a running server"),
            1 => f.write_str("some data has only 1 copy")?,
            copies => write!(f, "all data has at least {copies} copies")?,
        }
        match self.tolerated_failures {
            0 => f.write_str("; no machine may fail"),
            count => write!(f, "; {} may fail", format::count(count.into(), "machine")),
        }
    }
}

/// Something that needs attention before it becomes a problem.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Warning {
    /// `disk_filling`, `wrong_clock` or `notification_failed`.
    pub code: &'static str,
    /// What tells it from others with that code.
    #[serde(skip)]
    pub subject: String,
    /// What is wrong.
    pub summary: String,
    /// What to do about it.
    pub remedy: String,
}
