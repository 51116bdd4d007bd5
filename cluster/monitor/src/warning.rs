//! What `health` shows beside the verdict.

use std::fmt;

use serde::Serialize;

use crate::{checks::Check, format};

/// How much more may go wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Margin {
    /// The fewest current and intact copies that any data has on running servers.
    pub fewest_copies: u32,
    /// How many machines, whichever they are, may fail while all data stays available.
    pub tolerated_failures: u32,
}

impl fmt::Display for Margin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.fewest_copies {
            0 => return f.write_str("none; some data has no intact copy on a running server"),
            1 => f.write_str("some data has only 1 copy")?,
            copies => write!(f, "all data has at least {copies} copies")?,
        }
        match self.tolerated_failures {
            0 => f.write_str("; no machine may fail"),
            count => write!(f, "; {} may fail", format::count(count.into(), "machine")),
        }
    }
}

/// Something that does not change the verdict: a warning, or advice.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Warning {
    /// A code from the list of checks.
    pub code: &'static str,
    /// What tells it from others with that code.
    #[serde(skip)]
    pub subject: String,
    /// What is wrong.
    pub summary: String,
    /// What to do about it.
    pub remedy: String,
    /// What an operator stores to dismiss it. `None` if it ends only when its cause does.
    #[serde(skip)]
    pub receipt: Option<String>,
}

impl Warning {
    /// A warning that cannot be acknowledged.
    #[must_use]
    pub fn new(code: &'static str, subject: &str, summary: String, remedy: String) -> Self {
        assert_eq!(Check::of(code).code, code, "the list of checks lacks a code");
        Self { code, subject: subject.to_owned(), summary, remedy, receipt: None }
    }

    /// Lets an operator dismiss the warning, until it appears with another `state`.
    #[must_use]
    pub fn until_acknowledged(self, state: impl fmt::Display) -> Self {
        Self { receipt: Some(format!("{} {} {state}", self.code, self.subject)), ..self }
    }
}
