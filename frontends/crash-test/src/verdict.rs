//! Why a round has not passed, and whose fault that is.

use std::fmt::Display;

use client::failure::Kind;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Passed,
    /// One of the user's commands has failed after the fault.
    Failed,
    FailedWithoutFault,
    ToolFailed,
    PlumeriaFailed,
    Interrupted,
}

impl Verdict {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Passed => "passed",
            Self::Failed => "failed",
            Self::FailedWithoutFault => "failed_without_fault",
            Self::ToolFailed => "tool_failed",
            Self::PlumeriaFailed => "plumeria_failed",
            Self::Interrupted => "interrupted",
        }
    }

    /// Decides the exit code.
    pub const fn kind(self) -> Option<Kind> {
        match self {
            Self::Passed => None,
            Self::Failed => Some(Kind::Failed),
            Self::FailedWithoutFault => Some(Kind::Usage),
            Self::ToolFailed => Some(Kind::Unreachable),
            Self::PlumeriaFailed => Some(Kind::Damage),
            Self::Interrupted => Some(Kind::Interrupted),
        }
    }

    pub(crate) const fn blames_commands(self) -> bool {
        matches!(self, Self::Failed | Self::FailedWithoutFault)
    }

    pub(crate) fn because(self, reason: impl Into<String>) -> Stop {
        Stop { verdict: self, reason: reason.into() }
    }
}

/// Ends a round early.
#[derive(Debug)]
pub(crate) struct Stop {
    pub(crate) verdict: Verdict,
    pub(crate) reason: String,
}

pub(crate) type Step<T = ()> = Result<T, Stop>;

pub(crate) trait OrToolFailure<T> {
    /// `action` completes "cannot ...".
    fn or_cannot(self, action: impl Display) -> Step<T>;
}

impl<T, E: Display> OrToolFailure<T> for Result<T, E> {
    fn or_cannot(self, action: impl Display) -> Step<T> {
        self.map_err(|error| Verdict::ToolFailed.because(format!("cannot {action}: {error}")))
    }
}
