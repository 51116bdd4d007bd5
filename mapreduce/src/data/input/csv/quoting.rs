//! Whether a line of a CSV file ends inside quotes.

use std::cmp::Reverse;

use csv_core::{ReadRecordResult, Reader, ReaderBuilder};

const DELIMITERS: [u8; 4] = [b',', b';', b'\t', b'|'];

/// The usual delimiters that occur in `text`, the most frequent one first.
pub(super) fn delimiters_in(text: &[u8]) -> Vec<u8> {
    let count = |delimiter: &u8| memchr::memchr_iter(*delimiter, text).count();
    let mut found: Vec<_> = DELIMITERS.into_iter().filter(|it| count(it) > 0).collect();
    found.sort_by_key(|delimiter| Reverse(count(delimiter)));
    found
}

/// A line without its LF, CR or CR LF.
pub(super) fn without_end(line: &[u8]) -> &[u8] {
    let line = line.strip_suffix(b"\n").unwrap_or(line);
    line.strip_suffix(b"\r").unwrap_or(line)
}

/// Follows the quotes of one dialect from line to line.
pub(super) struct Quoting {
    parser: Box<Reader>,
    /// The last line ended inside quotes.
    pub(super) is_open: bool,
}

impl Quoting {
    /// A quote inside quotes is doubled, or else follows `escape`.
    pub(super) fn new(delimiter: u8, escape: Option<u8>) -> Self {
        let parser = ReaderBuilder::new().delimiter(delimiter).escape(escape).build();
        Self { parser: Box::new(parser), is_open: false }
    }

    /// Reads the next line, which is given without its end.
    pub(super) fn advance(&mut self, text: &[u8]) {
        if memchr::memchr(b'"', text).is_none() {
            return;
        }
        self.parser.reset();
        // The parser skips an empty line, and after that no longer removes a byte order mark.
        let start: &[u8] = if self.is_open { b"\"" } else { b"\n" };
        let (mut fields, mut ends) = ([0; 1024], [0; 64]);
        self.is_open = true;
        for mut input in [start, text, b"\n"] {
            while !input.is_empty() {
                let (result, read, ..) = self.parser.read_record(input, &mut fields, &mut ends);
                self.is_open &= result != ReadRecordResult::Record;
                input = &input[read..];
            }
        }
    }
}
