//! Finds the offsets at which a CSV file can be split.
//!
//! Only the mapper knows the file's dialect. So a split starts only where a record starts in all of
//! these:
//!
//! - each delimiter in the header, with doubled quotes or with a backslash before them;
//! - a dialect in which every quote opens or closes a field, whatever the delimiter;
//! - a dialect in which a backslash protects a line break.
//!
//! They agree on a regular file. A stray quote, as in `3.5" disk`, leaves fewer bounds or none.

use std::ops::Range;

use super::quoting::{Quoting, delimiters_in, without_end};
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
    /// For each delimiter: with doubled quotes, and with backslashes. Empty before the first line.
    dialects: Vec<[Quoting; 2]>,
    has_odd_quotes: bool,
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
            dialects: Vec::new(),
            has_odd_quotes: false,
            starts: vec![0],
        }
    }

    /// Reads the next line, which includes its end.
    pub(crate) fn add(&mut self, line: ParsedRecord<'_>) {
        let text = without_end(line.bytes);
        if self.dialects.is_empty() {
            self.read_first_line(text);
        } else if self.has_one_column && !delimiters_in(text).is_empty() {
            // The first line may be a title.
            self.header = Header::Uncertain;
        }
        if self.header == Header::Uncertain {
            return;
        }
        self.advance(text);
        let open =
            || self.dialects.iter().flatten().map(|it| it.is_open).chain([self.has_odd_quotes]);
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
        let mut delimiters = delimiters_in(text);
        self.has_one_column = delimiters.is_empty();
        delimiters.extend(self.has_one_column.then_some(b','));
        let dialects =
            |delimiter| [None, Some(b'\\')].map(|escape| Quoting::new(delimiter, escape));
        self.dialects = delimiters.into_iter().map(dialects).collect();
    }

    fn advance(&mut self, text: &[u8]) {
        let quotes = memchr::memchr_iter(b'"', text).count();
        if quotes == 0 {
            return;
        }
        self.has_odd_quotes ^= quotes % 2 == 1;
        let has_backslash = memchr::memchr(b'\\', text).is_some();
        for [doubled, escaped] in &mut self.dialects {
            let is_same = !has_backslash && doubled.is_open == escaped.is_open;
            doubled.advance(text);
            if is_same {
                escaped.is_open = doubled.is_open;
            } else {
                escaped.advance(text);
            }
        }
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
