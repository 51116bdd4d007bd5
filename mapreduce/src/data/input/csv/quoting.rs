//! Whether a line of a CSV file ends inside quotes.
//!
//! Only the mapper knows the file's dialect, so several are followed at once:
//!
//! - each delimiter in the header, with doubled quotes or with a backslash before them;
//! - a dialect in which every quote opens or closes a field, whatever the delimiter.
//!
//! They agree on a regular file, but not after a stray quote, as in `3.5" disk`.

use csv_core::{ReadRecordResult, Reader, ReaderBuilder};

const DELIMITERS: [u8; 4] = [b',', b';', b'\t', b'|'];

/// The usual delimiters that occur in `text`.
pub(super) fn delimiters_in(text: &[u8]) -> Vec<u8> {
    DELIMITERS.into_iter().filter(|delimiter| text.contains(delimiter)).collect()
}

/// A line without its LF, CR or CR LF.
pub(super) fn without_end(line: &[u8]) -> &[u8] {
    let line = line.strip_suffix(b"\n").unwrap_or(line);
    line.strip_suffix(b"\r").unwrap_or(line)
}

/// Follows the quotes of all dialects from line to line.
pub(super) struct Dialects {
    /// For each delimiter: with doubled quotes, and with backslashes.
    by_delimiter: Vec<[Quoting; 2]>,
    has_odd_quotes: bool,
}

impl Dialects {
    pub(super) fn new(header: &[u8]) -> Self {
        let mut delimiters = delimiters_in(header);
        delimiters.extend(delimiters.is_empty().then_some(b','));
        let both = |delimiter| [None, Some(b'\\')].map(|escape| Quoting::new(delimiter, escape));
        Self { by_delimiter: delimiters.into_iter().map(both).collect(), has_odd_quotes: false }
    }

    /// Reads the next line, which is given without its end.
    pub(super) fn advance(&mut self, text: &[u8]) {
        let quotes = memchr::memchr_iter(b'"', text).count();
        if quotes == 0 {
            return;
        }
        self.has_odd_quotes ^= quotes % 2 == 1;
        let has_backslash = memchr::memchr(b'\\', text).is_some();
        for [doubled, escaped] in &mut self.by_delimiter {
            let is_same = !has_backslash && doubled.is_open == escaped.is_open;
            doubled.advance(text);
            if is_same {
                escaped.is_open = doubled.is_open;
            } else {
                escaped.advance(text);
            }
        }
    }

    /// For each dialect, whether the last line ended inside quotes.
    pub(super) fn open(&self) -> impl Iterator<Item = bool> {
        self.by_delimiter.iter().flatten().map(|it| it.is_open).chain([self.has_odd_quotes])
    }

    /// The best guess of whether the last line ended inside quotes. The number of quotes decides if the
    /// delimiters disagree.
    pub(super) fn is_likely_open(&self) -> bool {
        let mut open = self.by_delimiter.iter().map(|[doubled, _]| doubled.is_open);
        if self.has_odd_quotes { open.any(|is_open| is_open) } else { open.all(|is_open| is_open) }
    }
}

/// Follows the quotes of one dialect.
struct Quoting {
    parser: Box<Reader>,
    /// The last line ended inside quotes.
    is_open: bool,
}

impl Quoting {
    /// A quote inside quotes is doubled, or else follows `escape`.
    fn new(delimiter: u8, escape: Option<u8>) -> Self {
        let parser = ReaderBuilder::new().delimiter(delimiter).escape(escape).build();
        Self { parser: Box::new(parser), is_open: false }
    }

    /// Reads the next line, which is given without its end.
    fn advance(&mut self, text: &[u8]) {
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
