//! Turns failures into exit codes and JSON.

use std::process::ExitCode;

use client::failure::{Failure, Kind};
use runtime::parent::exit_code;

#[derive(Debug, thiserror::Error)]
#[error("see the command's output")]
struct Reported;

/// A failure that the command has described in its output, and that only sets the exit code.
pub fn reported(kind: Kind) -> Failure {
    Failure::from_error(kind, Reported)
}

/// Whether `failure` comes from [`reported`].
pub(crate) fn is_reported(failure: &Failure) -> bool {
    failure.is::<Reported>()
}

pub(crate) fn code(failure: &Failure) -> ExitCode {
    ExitCode::from(exit_code(failure.kind))
}

/// The failure in the format of `--json`.
pub fn json(failure: &Failure) -> serde_json::Value {
    serde_json::json!({ "error": format!("{failure:#}"), "exit_code": exit_code(failure.kind) })
}

/// Keeps the parser's message and tips, without the usage summary.
pub(crate) fn usage_error(error: &clap::Error) -> Failure {
    if error.kind() == clap::error::ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand {
        return Failure::usage("a subcommand or an argument is required: see --help");
    }
    let text = error.to_string();
    let is_message = |part: &&str| !part.starts_with("Usage:") && !part.starts_with("For more");
    let one_line = |part: &str| part.split_whitespace().collect::<Vec<_>>().join(" ");
    let parts = text.trim_start_matches("error: ").split("\n\n").take_while(is_message);
    Failure::usage(parts.map(one_line).collect::<Vec<_>>().join("; "))
}
