//! What the command lines of `plumeria` and of job binaries share: global flags, output, the log and
//! exit codes.
#![expect(clippy::disallowed_methods, reason = "the log uses the real clock and real files")]

pub mod args;
pub mod exit;
mod logging;
pub mod output;
mod process;

pub use process::{finish, finish_parsing, start};
