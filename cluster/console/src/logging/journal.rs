//! Tells the systemd journal the level of each line.
//!
//! The journal gives a line of standard error the priority in a prefix such as `<3>`, and removes the
//! prefix.

use std::{fmt, sync::LazyLock};

use tracing::{Event, Level, Subscriber};
use tracing_subscriber::{
    fmt::{FmtContext, FormatEvent, FormatFields, format::Writer},
    registry::LookupSpan,
};

/// systemd sets this to the device and the inode of its stream.
const STREAM_ENV: &str = "JOURNAL_STREAM";

/// Whether standard error goes to the journal. A child may inherit the variable without the stream.
pub(crate) fn is_stderr() -> bool {
    static IS_STDERR: LazyLock<bool> = LazyLock::new(|| {
        let stream = rustix::fs::fstat(std::io::stderr());
        let stream = stream.map(|stat| format!("{}:{}", stat.st_dev, stat.st_ino));
        stream.is_ok_and(|stream| std::env::var(STREAM_ENV) == Ok(stream))
    });
    *IS_STDERR
}

/// Starts each line of `text` with the priority of `level`.
pub(crate) fn with_priority(text: &str, level: Level) -> String {
    let priority = match level {
        Level::ERROR => 3,
        Level::WARN => 4,
        Level::INFO => 6,
        _ => 7,
    };
    text.split_inclusive('\n').map(|line| format!("<{priority}>{line}")).collect()
}

/// Wraps the formatter `F`.
pub(super) struct Prioritized<F> {
    pub(super) format: F,
    /// Whether the log goes to the journal.
    pub(super) is_journal: bool,
}

impl<S, N, F> FormatEvent<S, N> for Prioritized<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    F: FormatEvent<S, N>,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        if !self.is_journal {
            return self.format.format_event(context, writer, event);
        }
        let mut text = String::new();
        self.format.format_event(context, Writer::new(&mut text), event)?;
        writer.write_str(&with_priority(&text, *event.metadata().level()))
    }
}
