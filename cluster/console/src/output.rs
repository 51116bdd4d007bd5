//! Command output: colored tables on a terminal, plain text in a pipe, or JSON.
//!
//! All output passes through this module, which escapes control characters, so callers may print
//! any text from users. The log uses the same escapes.

pub(crate) mod escape;

use std::{
    io::{IsTerminal as _, Write as _},
    sync::atomic::{AtomicBool, Ordering},
};

use comfy_table::{Cell, Color, Table, presets};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
pub use monitor::format::bytes;

pub use self::escape::printable;

/// Set once a write to standard output has failed.
static IS_CLOSED: AtomicBool = AtomicBool::new(false);

/// Where and how to print.
#[derive(Clone, Copy, Debug)]
pub struct Output {
    /// `--json` is set.
    pub json: bool,
    /// Standard output is a terminal and `NO_COLOR` is not set.
    terminal: bool,
    quiet: bool,
}

impl Output {
    /// Prints to standard output, as JSON if `json` is set.
    pub fn new(json: bool) -> Self {
        let plain = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        Self { json, terminal: std::io::stdout().is_terminal() && !plain, quiet: false }
    }

    /// Suppresses text lines.
    pub fn quiet(self) -> Self {
        Self { quiet: true, ..self }
    }

    /// Switches to JSON if `json` is set.
    pub fn or_json(self, json: bool) -> Self {
        Self { json: self.json || json, ..self }
    }

    /// Prints a line of text, unless `--json` is set.
    pub fn line(self, text: &str) {
        if !self.json && !self.quiet {
            print(&escape::text(text));
        }
    }

    /// Prints a user's data as a line, unless `--json` is set. Only a terminal gets escapes.
    pub fn data(self, data: &str) {
        if std::io::stdout().is_terminal() {
            self.line(data);
        } else if !self.json && !self.quiet {
            print(data);
        }
    }

    /// Clears the screen and moves the cursor to the top left corner, unless `--json` is set.
    pub fn clear_screen(self) {
        if !self.json {
            print("\x1b[H\x1b[2J");
        }
    }

    /// Prints a heading, unless `--json` is set.
    pub fn heading(self, text: &str) {
        let text = printable(text);
        if self.terminal && !self.json && !self.quiet {
            print(&format!("\x1b[1m{text}\x1b[0m"));
        } else {
            self.line(&text);
        }
    }

    /// Prints a JSON value if `--json` is set.
    pub fn json(self, value: &serde_json::Value) {
        if self.json {
            print(&escape::json(&value.to_string()));
        }
    }

    /// Prints a table, unless `--json` is set.
    pub fn table(self, header: &[&str], rows: Vec<Vec<String>>) {
        if self.json {
            return;
        }
        if rows.is_empty() {
            print("  (none)");
            return;
        }
        let mut table = Table::new();
        table.load_style(presets::NOTHING);
        table.set_header(header.iter().map(|title| {
            let cell = Cell::new(printable(title));
            if self.terminal { cell.fg(Color::DarkGrey) } else { cell }
        }));
        for row in rows {
            table.add_row(row.into_iter().map(|text| self.cell(printable(&text))));
        }
        print(&table.to_string());
    }

    fn cell(self, text: String) -> Cell {
        let color = match text.as_str() {
            "up" | "leader" | "live" | "clean" => Some(Color::Green),
            "down" | "expired" | "silent" | "stopped" => Some(Color::Red),
            "rebuilding" | "resyncing" | "learner" | "candidate" => Some(Color::Yellow),
            _ => None,
        };
        match color {
            Some(color) if self.terminal => Cell::new(text).fg(color),
            _ => Cell::new(text),
        }
    }
}

/// Prints a line on standard error.
pub fn notice(text: &str) {
    let _ = writeln!(std::io::stderr(), "{}", escape::text(text));
}

/// Escapes the messages of panics, which may quote a job's records.
pub(crate) fn escape_panics() {
    let previous = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| match panic.payload_as_str() {
        Some(message) if escape::text(message) != message => notice(&panic.to_string()),
        _ => previous(panic),
    }));
}

/// Writes an escaped line to standard output. Errors are ignored, because the reader may close the pipe.
fn print(text: &str) {
    let mut out = std::io::stdout().lock();
    if writeln!(out, "{text}").and_then(|()| out.flush()).is_err() {
        IS_CLOSED.store(true, Ordering::Relaxed);
    }
}

/// A progress bar on standard error, which disappears when it is dropped.
pub fn progress_bar(length: u64, template: &str) -> ProgressBar {
    let style =
        ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar());
    ProgressBar::new(length).with_style(style).with_finish(ProgressFinish::AndClear)
}

/// A progress bar for `length` bytes, with the rate and the time left.
pub fn bytes_bar(length: u64, is_shown: bool) -> ProgressBar {
    let template =
        "{wide_bar} {binary_bytes}/{binary_total_bytes}, {binary_bytes_per_sec}, {eta} left";
    if is_shown { progress_bar(length, template) } else { ProgressBar::hidden() }
}

/// Whether nobody reads standard output any more, so that an endless command should end.
pub fn is_closed() -> bool {
    IS_CLOSED.load(Ordering::Relaxed)
}

/// Formats a number and a noun, for example `1 file` or `2 directories`.
pub fn count(number: impl Into<u64>, noun: &str) -> String {
    let number = number.into();
    let stem = noun.strip_suffix('y').filter(|stem| !stem.ends_with(['a', 'e', 'o']));
    match (number, stem) {
        (1, _) => format!("1 {noun}"),
        (_, Some(stem)) => format!("{number} {stem}ies"),
        (_, None) => format!("{number} {noun}s"),
    }
}

/// Formats a duration, for example `3.2 s`.
pub fn seconds(duration: std::time::Duration) -> String {
    let seconds = duration.as_secs_f64();
    if seconds < 1.0 { format!("{:.0} ms", seconds * 1e3) } else { format!("{seconds:.1} s") }
}

/// A path for a message, on one line.
#[must_use]
pub fn path(path: &std::path::Path) -> String {
    printable(&path.to_string_lossy())
}
