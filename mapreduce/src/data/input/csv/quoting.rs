//! Whether a line of a CSV file ends inside quotes.
//!
//! Only the mapper knows the file's dialect, so several are followed at once:
//!
//! - each delimiter in the header, with doubled quotes or with a backslash before them;
//! - a dialect in which every quote opens or closes a field, whatever the delimiter.
//!
//! They agree on a regular file, but not after a stray quote, as in `3.5" disk`.

use csv_core::{ReadRecordResult, Reader, ReaderBuilder};

pub(super) const DELIMITERS: [u8; 4] = *b",;\t|";

/// A line without its LF, CR or CR LF.
pub(super) fn without_end(line: &[u8]) -> &[u8] {
    let line = line.strip_suffix(b"\n").unwrap_or(line);
    line.strip_suffix(b"\r").unwrap_or(line)
}

/// Follows the quotes of all dialects from line to line.
pub(super) struct Dialects {
    /// While the header lasts, all delimiters, because a later line of it may bring the true one.
    candidates: Vec<Candidate>,
    has_odd_quotes: bool,
    is_past_header: bool,
}

/// The two dialects with one delimiter.
struct Candidate {
    delimiter: u8,
    is_in_header: bool,
    doubled: Quoting,
    escaped: Quoting,
}

impl Dialects {
    pub(super) fn new() -> Self {
        let candidates = DELIMITERS.map(|delimiter| Candidate {
            delimiter,
            is_in_header: false,
            doubled: Quoting::new(delimiter, None),
            escaped: Quoting::new(delimiter, Some(b'\\')),
        });
        Self { candidates: candidates.into(), has_odd_quotes: false, is_past_header: false }
    }

    /// Reads the next line, which is given without its end.
    pub(super) fn advance(&mut self, text: &[u8]) {
        self.follow_quotes(text);
        if self.is_past_header {
            return;
        }
        for candidate in &mut self.candidates {
            candidate.is_in_header |= text.contains(&candidate.delimiter);
        }
        if !self.open().any(|is_open| is_open) {
            let likely: Vec<_> = self.likely().map(|it| it.delimiter).collect();
            self.candidates.retain(|it| likely.contains(&it.delimiter));
            self.is_past_header = true;
        }
    }

    fn follow_quotes(&mut self, text: &[u8]) {
        let quotes = memchr::memchr_iter(b'"', text).count();
        if quotes == 0 {
            return;
        }
        self.has_odd_quotes ^= quotes % 2 == 1;
        let has_backslash = memchr::memchr(b'\\', text).is_some();
        for Candidate { doubled, escaped, .. } in &mut self.candidates {
            let is_same = !has_backslash && doubled.is_open == escaped.is_open;
            doubled.advance(text);
            if is_same {
                escaped.is_open = doubled.is_open;
            } else {
                escaped.advance(text);
            }
        }
    }

    /// The candidates whose delimiter is in the header. A header of one column counts as having commas.
    fn likely(&self) -> impl Iterator<Item = &Candidate> {
        let has_one_column = !self.candidates.iter().any(|it| it.is_in_header);
        self.candidates
            .iter()
            .filter(move |it| it.is_in_header || has_one_column && it.delimiter == b',')
    }

    /// For each dialect, whether the last line ended inside quotes.
    pub(super) fn open(&self) -> impl Iterator<Item = bool> {
        self.likely()
            .flat_map(|it| [it.doubled.is_open, it.escaped.is_open])
            .chain([self.has_odd_quotes])
    }

    /// The best guess of whether the last line ended inside quotes. The number of quotes decides if the
    /// delimiters disagree.
    pub(super) fn is_likely_open(&self) -> bool {
        let mut open = self.likely().map(|it| it.doubled.is_open);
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
