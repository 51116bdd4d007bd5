//! Limits how often each statement in the source may log, so that a repeating fault neither fills
//! the log nor hides other messages. Debug messages are not limited: someone has asked for them.

use std::{
    collections::BTreeMap,
    fmt,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::{
    fmt::{
        FmtContext, FormatEvent, FormatFields,
        format::Writer,
        time::{FormatTime as _, SystemTime},
    },
    registry::LookupSpan,
};

/// A statement logs at most [`MESSAGES_PER_PERIOD`] messages in this time.
const PERIOD: Duration = Duration::from_secs(60);
const MESSAGES_PER_PERIOD: u64 = 30;

/// What to do with a message.
#[derive(Debug, PartialEq, Eq)]
enum Decision {
    /// Write it, after a note on this many dropped ones.
    Write {
        dropped: u64,
    },
    /// Write a note that messages are dropped from now on.
    BeginDropping,
    Drop,
}

/// The messages of one statement in the current period.
struct Period {
    began: Instant,
    messages: u64,
}

impl Period {
    fn admit(&mut self, now: Instant) -> Decision {
        let mut dropped = 0;
        if now.duration_since(self.began) >= PERIOD {
            dropped = self.messages.saturating_sub(MESSAGES_PER_PERIOD);
            *self = Self { began: now, messages: 0 };
        }
        self.messages += 1;
        match self.messages.saturating_sub(MESSAGES_PER_PERIOD) {
            0 => Decision::Write { dropped },
            1 => Decision::BeginDropping,
            _ => Decision::Drop,
        }
    }
}

/// Wraps the formatter `F`.
pub(super) struct RateLimited<F> {
    format: F,
    is_json: bool,
    /// By the statement's name, which has its file and line.
    periods: Mutex<BTreeMap<&'static str, Period>>,
}

impl<F> RateLimited<F> {
    pub(super) fn new(format: F, is_json: bool) -> Self {
        Self { format, is_json, periods: Mutex::default() }
    }

    /// Writes a line in the form of the others. A logger cannot log to itself.
    fn note(&self, writer: &mut Writer<'_>, about: &Metadata<'_>, message: &str) -> fmt::Result {
        let (mut timestamp, target) = (String::new(), about.target());
        SystemTime.format_time(&mut Writer::new(&mut timestamp))?;
        if !self.is_json {
            return writeln!(writer, "{timestamp}  WARN {target}: {message}");
        }
        let line = serde_json::json!({
            "timestamp": timestamp, "level": "WARN", "target": target, "message": message,
        });
        writeln!(writer, "{line}")
    }
}

impl<S, N, F> FormatEvent<S, N> for RateLimited<F>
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
        let (about, now) = (event.metadata(), Instant::now());
        let decision = if *about.level() >= Level::DEBUG {
            Decision::Write { dropped: 0 }
        } else {
            let mut periods = self.periods.lock();
            periods.entry(about.name()).or_insert(Period { began: now, messages: 0 }).admit(now)
        };
        match decision {
            Decision::Drop => Ok(()),
            Decision::BeginDropping => {
                self.note(&mut writer, about, "a message repeats; dropping it for up to a minute")
            }
            Decision::Write { dropped } => {
                if dropped > 0 {
                    let message = format!("dropped {dropped} messages like the next one");
                    self.note(&mut writer, about, &message)?;
                }
                self.format.format_event(context, writer, event)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropped_messages_are_announced_and_counted() {
        let began = Instant::now();
        let mut period = Period { began, messages: 0 };
        let decisions: Vec<_> = (0..100).map(|_| period.admit(began)).collect();
        let around_limit =
            [Decision::Write { dropped: 0 }, Decision::BeginDropping, Decision::Drop];
        assert_eq!(decisions[29..32], around_limit);
        assert_eq!(period.admit(began + PERIOD), Decision::Write { dropped: 70 });
        assert_eq!(period.admit(began + PERIOD), Decision::Write { dropped: 0 });
    }

    #[test]
    fn repeating_statement_does_not_hide_another() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let format = RateLimited::new(tracing_subscriber::fmt::format(), false);
        let logger = tracing_subscriber::fmt().event_format(format);
        tracing::subscriber::with_default(
            logger.with_writer(file.reopen().unwrap()).finish(),
            || {
                (0..1000).for_each(|number| tracing::warn!(number, "frequent"));
                tracing::warn!("rare");
            },
        );
        let log = std::fs::read_to_string(file.path()).unwrap();
        assert_eq!((log.matches("frequent").count(), log.lines().count()), (30, 32), "{log}");
        assert!(log.ends_with("rare\n"), "{log}");
    }
}
