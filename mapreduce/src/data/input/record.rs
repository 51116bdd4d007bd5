//! Parses the bytes of a split into records.
//!
//! Line handling follows Hadoop's `LineRecordReader`. A split that does not start a file discards
//! its first, possibly partial, line, and every split takes each line that starts at or before its
//! end. The splits therefore yield each record exactly once, wherever the boundaries fall. A line
//! ends at LF, CR LF or the end of the file, and perhaps at a [lone CR](LoneCr).

use memchr::{memchr, memchr2, memmem::Finder};
use serde::{Deserialize, Serialize};

use super::limit::RecordLimit;
use crate::error::Error;

/// The number of bytes at the start of a file that decide its format and its line ends.
pub(crate) const HEAD_BYTES: usize = 4096;
/// The UTF-8 byte order mark, which Hadoop skips at the start of a file.
const UTF8_BOM: &[u8] = b"\xef\xbb\xbf";

/// How input files are divided into records.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecordFormat {
    /// Lines, without their terminators.
    #[default]
    Lines,
    /// Records separated by this non-empty byte string.
    Delimited(Vec<u8>),
    /// Records of this many bytes (at least one).
    Fixed(u64),
    /// The whole file.
    Whole,
    /// The whole file, decoded as text.
    WholeText,
}

impl RecordFormat {
    /// Whether a file in this format can be split.
    pub(crate) fn is_splittable(&self) -> bool {
        match self {
            Self::Lines | Self::Fixed(_) => true,
            // Matches of a self-overlapping delimiter depend on where the search starts.
            Self::Delimited(delimiter) => {
                !(1..delimiter.len()).any(|border| delimiter.ends_with(&delimiter[..border]))
            }
            Self::Whole | Self::WholeText => false,
        }
    }

    /// Whether the records are text. The other formats may hold any bytes.
    pub(crate) fn is_text(&self) -> bool {
        matches!(self, Self::Lines | Self::Delimited(_) | Self::WholeText)
    }

    /// Rounds `offset` down to a valid split boundary.
    pub(crate) fn align(&self, offset: u64) -> u64 {
        match self {
            Self::Fixed(length) => offset - offset % (*length).max(1),
            _ => offset,
        }
    }

    /// The offset at which reading must start for a split that starts at `offset`.
    pub(crate) fn read_start(&self, offset: u64) -> u64 {
        match self {
            Self::Delimited(delimiter) => offset.saturating_sub(delimiter.len() as u64 - 1),
            _ => offset,
        }
    }
}

/// What a CR is that no LF follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LoneCr {
    LineEnd,
    /// As for the programs in a pipe.
    Data,
    /// See [`has_cr_lines`].
    ByHead,
}

/// Whether a file that starts with `head` has CR as its only line end.
pub(crate) fn has_cr_lines(head: &[u8]) -> bool {
    let head = &head[..head.len().min(HEAD_BYTES)];
    memchr(b'\n', head).is_none() && memchr(b'\r', &head[..head.len().saturating_sub(1)]).is_some()
}

/// A record and its offset in the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ParsedRecord<'a> {
    pub(crate) offset: u64,
    pub(crate) bytes: &'a [u8],
}

/// Parses one piece of a file. The caller feeds bytes starting at [`RecordFormat::read_start`], and
/// continues past the end of the piece until the parser is done.
pub(crate) struct RecordParser {
    record_format: RecordFormat,
    finder: Option<Finder<'static>>,
    limit: RecordLimit,
    begin: u64,
    end: u64,
    /// File offset of the next byte to be fed.
    position: u64,
    /// File offset of the current record.
    start: u64,
    /// Bytes of the current record from earlier chunks.
    carry: Vec<u8>,
    /// The last chunk ended with CR. The line is complete, but an LF may follow in the next chunk.
    after_cr: bool,
    /// Whether a UTF-8 byte order mark at the start of a text file is removed.
    skip_bom: bool,
    keeps_line_ends: bool,
    lone_cr: LoneCr,
    done: bool,
}

impl RecordParser {
    /// Creates a parser for the byte range `begin..end`. `end` may be [`u64::MAX`].
    pub(crate) fn new(record_format: &RecordFormat, begin: u64, end: u64) -> Self {
        let finder = match record_format {
            RecordFormat::Delimited(delimiter) => Some(Finder::new(delimiter).into_owned()),
            _ => None,
        };
        let position = record_format.read_start(begin);
        Self {
            record_format: record_format.clone(),
            finder,
            limit: RecordLimit::none(),
            begin,
            end,
            position,
            start: position,
            carry: Vec::new(),
            after_cr: false,
            skip_bom: *record_format == RecordFormat::Lines,
            keeps_line_ends: false,
            lone_cr: LoneCr::LineEnd,
            done: begin >= end,
        }
    }

    /// Creates a parser for all bytes that will be fed. The first record starts at `offset`.
    pub(crate) fn from_record_start(record_format: &RecordFormat, offset: u64) -> Self {
        Self { position: offset, start: offset, ..Self::new(record_format, 0, u64::MAX) }
    }

    /// Sets whether a byte order mark is removed. By default, it is removed only from lines.
    pub(crate) fn skip_byte_order_mark(self, skip_bom: bool) -> Self {
        Self { skip_bom, ..self }
    }

    /// Sets whether lines include their LF, CR or CR LF. By default, they do not.
    pub(crate) fn keep_line_ends(self, keeps_line_ends: bool) -> Self {
        Self { keeps_line_ends, ..self }
    }

    /// By default, a lone CR ends a line.
    pub(crate) fn with_lone_cr(self, lone_cr: LoneCr) -> Self {
        Self { lone_cr, ..self }
    }

    /// Sets the limit on the length of a record. By default, there is none.
    pub(crate) fn with_limit(self, limit: RecordLimit) -> Self {
        Self { limit, ..self }
    }

    /// Ends the piece at the current position. Only the line that spans or starts at this position
    /// is still emitted.
    pub(crate) fn end_here(&mut self) {
        self.end = self.position;
    }

    /// Parses the next bytes. Returns whether more input is needed.
    pub(crate) fn feed(
        &mut self,
        mut bytes: &[u8],
        emit: &mut impl FnMut(ParsedRecord<'_>) -> Result<(), Error>,
    ) -> Result<bool, Error> {
        if self.done {
            return Ok(false);
        }
        if self.skip_bom
            && self.position == 0
            && self.begin == 0
            && let Some(rest) = bytes.strip_prefix(UTF8_BOM)
        {
            (bytes, self.position, self.start) =
                (rest, UTF8_BOM.len() as u64, UTF8_BOM.len() as u64);
        }
        match self.record_format {
            RecordFormat::Lines => self.lines(bytes, emit)?,
            RecordFormat::Delimited(_) => self.delimited(bytes, emit)?,
            RecordFormat::Fixed(length) => self.fixed(bytes, length as usize, emit)?,
            RecordFormat::Whole | RecordFormat::WholeText => self.carry_over(bytes)?,
        }
        Ok(!self.done)
    }

    /// Emits the last record at the end of the file.
    pub(crate) fn finish(
        mut self,
        emit: &mut impl FnMut(ParsedRecord<'_>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        if self.done {
            return Ok(());
        }
        if let RecordFormat::Fixed(length) = self.record_format
            && !self.carry.is_empty()
        {
            return Err(self.limit.error(format!(
                "the input ends inside a record: the file length is not a multiple of \
                 {length} bytes"
            )));
        }
        let begun =
            self.after_cr || !self.carry.is_empty() || self.record_format == RecordFormat::Whole;
        if begun { self.complete(&[], self.position, emit) } else { Ok(()) }
    }

    /// A line at the very start of a later split belongs to the previous split.
    fn owns_record(&self) -> bool {
        self.start > self.begin || self.begin == 0
    }

    fn carry_over(&mut self, bytes: &[u8]) -> Result<(), Error> {
        if self.record_format != RecordFormat::Lines || self.owns_record() {
            self.limit.check(self.start, self.carry.len() + bytes.len())?;
            self.limit.extend(self.start, &mut self.carry, bytes)?;
        }
        self.position += bytes.len() as u64;
        Ok(())
    }

    /// Completes the current record with `rest`. The next record starts at offset `next`.
    fn complete(
        &mut self,
        rest: &[u8],
        next: u64,
        emit: &mut impl FnMut(ParsedRecord<'_>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        if self.owns_record() {
            let offset = self.start;
            self.limit.check(offset, self.carry.len() + rest.len())?;
            let bytes = if self.carry.is_empty() {
                rest
            } else {
                self.limit.extend(offset, &mut self.carry, rest)?;
                &self.carry
            };
            let without_cr = bytes.strip_suffix(b"\r").filter(|_| self.lone_cr == LoneCr::Data);
            emit(ParsedRecord { offset, bytes: without_cr.unwrap_or(bytes) })?;
        }
        self.carry.clear();
        self.after_cr = false;
        self.start = next;
        self.done = next > self.end;
        Ok(())
    }

    fn lines(
        &mut self,
        bytes: &[u8],
        emit: &mut impl FnMut(ParsedRecord<'_>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let base = self.position;
        if self.lone_cr == LoneCr::ByHead && !bytes.is_empty() {
            self.lone_cr = if has_cr_lines(bytes) { LoneCr::LineEnd } else { LoneCr::Data };
        }
        let mut at = 0;
        if self.after_cr
            && let Some(first) = bytes.first()
        {
            at = usize::from(*first == b'\n');
            let rest = if self.keeps_line_ends { &bytes[..at] } else { &[] };
            self.complete(rest, base + at as u64, emit)?;
        }
        while !self.done {
            let rest = &bytes[at..];
            let Some(length) = find_line_end(rest, self.lone_cr) else {
                self.position = base + at as u64;
                return self.carry_over(rest);
            };
            let line = &rest[..length];
            let next = match (rest[length], rest.get(length + 1)) {
                (b'\r', None) => {
                    self.position = base + at as u64;
                    self.carry_over(if self.keeps_line_ends { rest } else { line })?;
                    self.position = base + bytes.len() as u64;
                    self.after_cr = true;
                    return Ok(());
                }
                (b'\r', Some(b'\n')) => length + 2,
                _ => length + 1,
            };
            at += next;
            let line = if self.keeps_line_ends { &rest[..next] } else { line };
            self.complete(line, base + at as u64, emit)?;
        }
        Ok(())
    }

    fn delimited(
        &mut self,
        bytes: &[u8],
        emit: &mut impl FnMut(ParsedRecord<'_>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let Some(finder) = self.finder.take() else { return Ok(()) };
        let delimiter_len = finder.needle().len();
        // The carried bytes may end with a partial delimiter, so search their last bytes again.
        let before = self.carry.len();
        self.limit.extend(self.start, &mut self.carry, bytes)?;
        self.position += bytes.len() as u64;
        let carry = std::mem::take(&mut self.carry);
        let base = self.position - carry.len() as u64;
        let (mut from, mut search) = (0, before.saturating_sub(delimiter_len - 1));
        while !self.done
            && let Some(found) = finder.find(&carry[search..])
        {
            let end = search + found;
            from = if end < from {
                from
            } else {
                self.complete_delimited(&carry[from..end], base, end + delimiter_len, emit)?
            };
            search = from;
        }
        self.finder = Some(finder);
        if !self.done {
            self.carry = carry;
            self.carry.drain(..from);
            self.limit.check(self.start, self.carry.len().saturating_sub(delimiter_len - 1))?;
        }
        Ok(())
    }

    fn complete_delimited(
        &mut self,
        record: &[u8],
        base: u64,
        next: usize,
        emit: &mut impl FnMut(ParsedRecord<'_>) -> Result<(), Error>,
    ) -> Result<usize, Error> {
        self.complete(record, base + next as u64, emit)?;
        Ok(next)
    }

    fn fixed(
        &mut self,
        mut bytes: &[u8],
        length: usize,
        emit: &mut impl FnMut(ParsedRecord<'_>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        // Splits are aligned to records, so no record crosses a boundary.
        while !bytes.is_empty() && self.start < self.end {
            self.limit.check(self.start, length)?;
            let want = length - self.carry.len();
            if bytes.len() < want {
                return self.carry_over(bytes);
            }
            let (record, rest) = bytes.split_at(want);
            let parsed = ParsedRecord { offset: self.start, bytes: record };
            if self.carry.is_empty() {
                emit(parsed)?;
            } else {
                self.limit.extend(self.start, &mut self.carry, record)?;
                emit(ParsedRecord { bytes: &self.carry, ..parsed })?;
                self.carry.clear();
            }
            self.start += length as u64;
            self.position = self.start;
            bytes = rest;
        }
        self.done = self.start >= self.end;
        Ok(())
    }
}

fn find_line_end(bytes: &[u8], lone_cr: LoneCr) -> Option<usize> {
    if lone_cr == LoneCr::LineEnd { memchr2(b'\n', b'\r', bytes) } else { memchr(b'\n', bytes) }
}

/// Scans the bytes after the end of a split to detect when its last record is complete.
pub(crate) struct TailScanner {
    record_format: RecordFormat,
    lone_cr: LoneCr,
    seen: Vec<u8>,
    after_cr: bool,
}

impl TailScanner {
    pub(crate) fn new(record_format: &RecordFormat, lone_cr: LoneCr) -> Self {
        Self { record_format: record_format.clone(), lone_cr, seen: Vec::new(), after_cr: false }
    }

    /// Scans the next bytes past the split. Returns true when no more bytes are needed.
    pub(crate) fn is_enough(&mut self, bytes: &[u8]) -> bool {
        match &self.record_format {
            RecordFormat::Fixed(_) => true,
            RecordFormat::Whole | RecordFormat::WholeText => false,
            RecordFormat::Lines => {
                if self.after_cr && !bytes.is_empty() {
                    return true;
                }
                let found = find_line_end(bytes, self.lone_cr);
                // After a CR, one more byte is needed to check for an LF.
                self.after_cr =
                    found == Some(bytes.len().wrapping_sub(1)) && bytes.ends_with(b"\r");
                found.is_some() && !self.after_cr
            }
            RecordFormat::Delimited(delimiter) => {
                // A delimiter that starts at or after the end of the split completes the record.
                self.seen.extend_from_slice(bytes);
                let found = memchr::memmem::find(&self.seen, delimiter).is_some();
                let kept = self.seen.len().saturating_sub(delimiter.len() - 1);
                self.seen.drain(..kept);
                found
            }
        }
    }
}

#[cfg(test)]
mod tests;
