//! Finds the offsets at which a CSV file can be split.
//!
//! A split starts only where a record starts in all [dialects](super::quoting), and in one in which a
//! backslash protects a line break. So a stray quote leaves fewer bounds or none.

use std::ops::Range;

use super::quoting::{Dialects, has_delimiter, without_end};
use crate::data::input::{plan::max_last_split, record::ParsedRecord};

/// What is known about the header.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Header {
    Incomplete,
    /// The header ends at this offset.
    Ends(u64),
    /// The first record may not be the header, or the dialects disagree on its end.
    Uncertain,
}

/// Chooses the splits of one file from its lines.
pub(crate) struct Bounds {
    size: u64,
    target: u64,
    header: Header,
    has_one_column: bool,
    /// `None` before the first line.
    dialects: Option<Dialects>,
    /// The offsets of the splits so far.
    starts: Vec<u64>,
}

impl Bounds {
    /// Plans splits of about `target` bytes for a file of `size` bytes.
    pub(crate) fn new(size: u64, target: u64) -> Self {
        Self {
            size,
            target,
            header: Header::Incomplete,
            has_one_column: false,
            dialects: None,
            starts: vec![0],
        }
    }

    /// Reads the next line, which includes its end.
    pub(crate) fn add(&mut self, line: ParsedRecord<'_>) {
        if self.header == Header::Uncertain {
            return;
        }
        let text = without_end(line.bytes);
        if self.dialects.is_none() {
            self.read_first_line(text);
        } else if self.has_one_column && has_delimiter(text) {
            // The first line may be a title.
            self.header = Header::Uncertain;
        }
        let dialects = self.dialects.get_or_insert_with(Dialects::new);
        dialects.advance(text);
        let open = || dialects.open();
        let is_bound = !open().any(|is_open| is_open) && !text.ends_with(b"\\");
        let end = line.offset + line.bytes.len() as u64;
        let start = self.starts.last().copied().unwrap_or(0);
        match self.header {
            Header::Incomplete if is_bound => self.header = Header::Ends(end),
            Header::Incomplete if !open().all(|is_open| is_open) => self.header = Header::Uncertain,
            Header::Ends(_)
                if is_bound
                    && end < self.size
                    && end - start >= self.target
                    && self.size - start > max_last_split(self.target) =>
            {
                self.starts.push(end);
            }
            _ => {}
        }
    }

    fn read_first_line(&mut self, text: &[u8]) {
        // Some programs skip an empty line, a comment and Excel's `sep=;`.
        if text.is_empty() || text.starts_with(b"#") || text.starts_with(b"sep=") {
            self.header = Header::Uncertain;
        }
        self.has_one_column = !has_delimiter(text);
    }

    /// The length of the header, and the ranges of the splits.
    pub(crate) fn finish(self) -> (u64, Vec<Range<u64>>) {
        let (header_length, starts) = match self.header {
            Header::Ends(length) => (length, self.starts),
            Header::Incomplete | Header::Uncertain => (0, vec![0]),
        };
        let ends = starts.iter().skip(1).chain([&self.size]);
        (header_length, starts.iter().zip(ends).map(|(start, end)| *start..*end).collect())
    }
}
