//! Escapes the control characters in log messages and their fields.

use std::fmt;

use tracing::{Event, Level, Subscriber};
use tracing_subscriber::{
    fmt::{FmtContext, FormatEvent, FormatFields, format::Writer},
    registry::LookupSpan,
};

use crate::output::escape;

/// The form of a log's lines.
#[derive(Clone, Copy)]
pub(super) enum Style {
    Plain,
    /// Text with a colored level. The color is added after the escaping.
    Colored,
    Json,
}

/// Wraps the formatter `F`.
pub(super) struct Escaped<F>(pub(super) F, pub(super) Style);

impl<S, N, F> FormatEvent<S, N> for Escaped<F>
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
        let mut line = String::new();
        self.0.format_event(context, Writer::new(&mut line), event)?;
        writer.write_str(&match self.1 {
            Style::Plain => escape::text(&line),
            Style::Colored => color_level(&escape::text(&line), *event.metadata().level()),
            Style::Json => escape::json(&line),
        })
    }
}

fn color_level(line: &str, level: Level) -> String {
    let color = match level {
        Level::ERROR => 31,
        Level::WARN => 33,
        Level::INFO => 32,
        _ => 34,
    };
    line.replacen(level.as_str(), &format!("\x1b[{color}m{level}\x1b[0m"), 1)
}
