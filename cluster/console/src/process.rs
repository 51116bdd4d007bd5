//! The first and the last steps of a command's process.

use std::{ffi::OsString, process::ExitCode};

use client::failure::{Kind, OrFail as _, Outcome};
use runtime::parent;
use tokio::runtime::Builder;
use tracing::Level;

use crate::{
    args, exit,
    logging::{self, journal},
    output::{self, Output},
};

/// The log target of the error with which a process ends. Released filters name it.
const LOG_TARGET: &str = "plumeria_cli";

/// Prints help, the version or a usage error, and returns the exit code.
pub fn finish_parsing(error: &clap::Error, words: &[OsString]) -> ExitCode {
    if error.use_stderr() && args::has_flag(words, "--json") {
        return finish(Err(exit::usage_error(error)), Output::new(true));
    }
    // The parser quotes arguments and variables as they are, among its own color codes.
    let variables =
        std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"PLUMERIA_"));
    let mut quoted = words.iter().cloned().chain(variables.map(|(_, value)| value));
    if !quoted.any(|word| word.to_string_lossy().contains(char::is_control)) {
        error.exit();
    }
    if error.use_stderr() {
        output::notice(error.to_string().trim_end());
        return exit::code(&exit::reported(Kind::Usage));
    }
    Output::new(false).line(error.to_string().trim_end());
    ExitCode::SUCCESS
}

/// Reports the result of a command and returns its exit code.
pub fn finish(result: Outcome, output: Output) -> ExitCode {
    let Err(failure) = result else { return ExitCode::SUCCESS };
    parent::report_failure(&failure);
    if exit::is_reported(&failure) {
        return exit::code(&failure);
    }
    if output.json && !parent::is_background() {
        output.json(&exit::json(&failure));
    } else if logging::is_json() && tracing::enabled!(target: LOG_TARGET, Level::ERROR) {
        tracing::error!(target: LOG_TARGET, "{failure:#}");
    } else if journal::is_stderr() {
        output::notice(&journal::with_priority(&format!("error: {failure:#}"), Level::ERROR));
    } else {
        output::notice(&format!("error: {failure:#}"));
    }
    exit::code(&failure)
}

/// Sets up logging and runs a command on a new runtime.
pub fn start<F: Future<Output = Outcome>>(
    mut runtime: Builder,
    is_daemon: bool,
    command: impl FnOnce() -> F,
) -> Outcome {
    output::escape_panics();
    parent::exit_with_parent();
    logging::init(is_daemon, parent::is_background())?;
    let runtime =
        runtime.enable_all().build().or_fail(Kind::Failed, || "cannot start the runtime".into())?;
    let result = runtime.block_on(async { command().await });
    // A blocking read of a dead disk must not keep the process alive.
    runtime.shutdown_timeout(std::time::Duration::from_secs(1));
    result
}
