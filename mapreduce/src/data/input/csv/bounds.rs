//! Finds the offsets at which a CSV file can be split.
//!
//! A split starts only where a record starts in all [dialects](super::quoting), and in one in which a
//! backslash protects a line break. So a stray quote leaves fewer bounds or none.

use std::ops::Range;

use super::{
    header::{self, SAMPLE_BYTES},
    quoting::{Dialects, without_end},
};
use crate::data::input::{plan::max_last_split, record::ParsedRecord};

/// What is known about the header.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Header {
    /// This many of its records have not ended yet.
    Incomplete(u64),
    /// The header ends at this offset.
    Ends(u64),
    /// The dialects disagree on its end.
    Uncertain,
}

/// Chooses the splits of one file from its lines.
pub(crate) struct Bounds {
    size: u64,
    target: u64,
    header: Header,
    /// The first lines, unless the user has given the length of the header.
    sample: Option<Vec<u8>>,
    dialects: Dialects,
    /// The offsets of the splits so far.
    starts: Vec<u64>,
}

impl Bounds {
    /// Plans splits of about `target` bytes for a file of `size` bytes.
    pub(crate) fn new(size: u64, target: u64, header_records: Option<u64>) -> Self {
        Self {
            size,
            target,
            header: match header_records.unwrap_or(1) {
                0 => Header::Ends(0),
                records => Header::Incomplete(records),
            },
            sample: header_records.is_none().then(Vec::new),
            dialects: Dialects::new(),
            starts: vec![0],
        }
    }

    /// Reads the next line, which includes its end.
    pub(crate) fn add(&mut self, line: ParsedRecord<'_>) {
        if self.header == Header::Uncertain {
            return;
        }
        let text = without_end(line.bytes);
        if let Some(sample) = self.sample.as_mut().filter(|it| it.len() < SAMPLE_BYTES) {
            sample.extend_from_slice(line.bytes);
        }
        self.dialects.advance(text);
        let open = || self.dialects.open();
        let is_bound = !open().any(|is_open| is_open) && !text.ends_with(b"\\");
        let end = line.offset + line.bytes.len() as u64;
        let start = self.starts.last().copied().unwrap_or(0);
        match self.header {
            Header::Incomplete(1) if is_bound => self.header = Header::Ends(end),
            Header::Incomplete(records) if is_bound => {
                // A title says nothing about the delimiter.
                (self.header, self.dialects) = (Header::Incomplete(records - 1), Dialects::new());
            }
            Header::Incomplete(_) if !open().all(|is_open| is_open) => {
                self.header = Header::Uncertain;
            }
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

    /// The length of the header, and the ranges of the splits.
    pub(crate) fn finish(self) -> (u64, Vec<Range<u64>>) {
        let (header_length, starts) = match self.header {
            Header::Ends(length) if self.sample.as_deref().is_none_or(header::is_complete) => {
                (length, self.starts)
            }
            _ => (0, vec![0]),
        };
        let ends = starts.iter().skip(1).chain([&self.size]);
        (header_length, starts.iter().zip(ends).map(|(start, end)| *start..*end).collect())
    }
}
