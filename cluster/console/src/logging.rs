//! Sets up this process's log: the level, the format, the destination and the rate limit.

mod detached;
mod escaped;
pub(crate) mod journal;
mod rate_limit;

use std::{
    io::IsTerminal as _,
    path::{Path, PathBuf},
    sync::Arc,
};

use client::{
    failure::{Failure, Kind, OrFail as _, Outcome},
    units,
};
use runtime::log_file::{FILE_ENV, RotatingFile, endangered_by_rotation};
use tracing_subscriber::{
    EnvFilter,
    fmt::{format, writer::BoxMakeWriter},
};

use self::{
    detached::Detached,
    escaped::{Escaped, Style},
    journal::Prioritized,
    rate_limit::RateLimited,
};

const FORMAT_ENV: &str = "PLUMERIA_LOG_FORMAT";
const MAX_SIZE_ENV: &str = "PLUMERIA_LOG_MAX_SIZE";
const DEFAULT_MAX_BYTES: u64 = 16 << 20;

/// Installs the logger. A daemon also logs ordinary events by default, a command only warnings.
/// If `owns_file`, this program has chosen the log file, and not the user.
pub(crate) fn init(is_daemon: bool, owns_file: bool) -> Outcome {
    let default = if is_daemon { "info,fuser=off" } else { "warn,fuser=off" };
    let directives = std::env::var("PLUMERIA_LOG");
    // `s3s` logs every refused request as an error, and signatures at the debug level. A later
    // directive replaces an earlier one for the same module.
    let parse = |text: &str| EnvFilter::try_new(format!("s3s=off,{text}")).ok();
    let filter = directives.ok().and_then(|text| parse(&text)).or_else(|| parse(default));
    let filter = filter.unwrap_or_default();
    let is_json = match variable(FORMAT_ENV).as_deref() {
        None | Some("text") => false,
        Some("json") => true,
        Some(other) => {
            return Err(Failure::usage(format!(
                "{FORMAT_ENV} must be text or json, not {other:?}"
            )));
        }
    };
    let path = std::env::var_os(FILE_ENV).filter(|path| !path.is_empty()).map(PathBuf::from);
    let foreign = path.as_deref().filter(|_| !owns_file).and_then(endangered_by_rotation);
    let (writer, is_terminal) = match &path {
        Some(path) => (BoxMakeWriter::new(Arc::new(open(path, foreign.is_none())?)), false),
        None => (BoxMakeWriter::new(std::io::stderr), std::io::stderr().is_terminal()),
    };
    let writer =
        if is_daemon { BoxMakeWriter::new(Arc::new(Detached::new(writer))) } else { writer };
    let logger = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(writer)
        .with_ansi(false)
        // Reporting a failed write would panic once the terminal is closed, and end the shutdown.
        .log_internal_errors(false);
    let is_journal = path.is_none() && journal::is_stderr();
    if is_json {
        let format = format().json().flatten_event(true);
        let format = RateLimited::new(Escaped(format, Style::Json), true);
        logger.json().event_format(Prioritized { format, is_journal }).init();
    } else {
        let is_colored = is_terminal && variable("NO_COLOR").is_none();
        let style = if is_colored { Style::Colored } else { Style::Plain };
        let format = RateLimited::new(Escaped(format(), style), false);
        logger.event_format(Prioritized { format, is_journal }).init();
    }
    if let Some(file) = foreign {
        tracing::warn!(?file, "the file is not a Plumeria log, so this log is not rotated");
    }
    Ok(())
}

/// Whether this process's log is JSON, to which no plain text may be added.
pub(crate) fn is_json() -> bool {
    variable(FORMAT_ENV).is_some_and(|format| format == "json")
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

fn open(path: &Path, rotates: bool) -> Outcome<RotatingFile> {
    let max_bytes = variable(MAX_SIZE_ENV).map(|size| units::parse_bytes(&size)).transpose();
    let max_bytes =
        max_bytes.map_err(|reason| Failure::usage(format!("{MAX_SIZE_ENV}: {reason}")))?;
    let max_bytes = if rotates { max_bytes.unwrap_or(DEFAULT_MAX_BYTES) } else { u64::MAX };
    RotatingFile::open(path, max_bytes)
        .or_fail(Kind::Usage, || format!("cannot open the log {} ({FILE_ENV})", path.display()))
}
