//! How the pieces of a job's input are decoded and parsed.

use std::borrow::Cow;

use bytes::Bytes;

use super::{
    detect::{Content, detect},
    limit::RecordLimit,
    record::{HEAD_BYTES, LoneCr, RecordFormat, RecordParser},
};
use crate::{data::codec::Codec, error::Error, proto::Piece};

/// The settings of a job that affect reading.
#[derive(Clone, Debug)]
pub(crate) struct ReadOptions {
    pub(crate) record_format: RecordFormat,
    /// Files are neither decoded nor refused for their format.
    pub(crate) raw: bool,
    /// Pieces are ranges of the decoded file that start and end at line boundaries.
    pub(crate) line_ranges: bool,
    /// Lines keep their ends. A piece is a whole file, or whole records of a plain one.
    pub(crate) is_csv: bool,
    /// The number of records before the rows of a table, if the user has given it.
    pub(crate) header_records: Option<u64>,
    pub(crate) max_record_bytes: usize,
}

impl ReadOptions {
    /// Classifies the file at `path`, which starts with the concatenation of `parts`.
    pub(crate) fn detect(&self, parts: &[Bytes], path: &str) -> Content {
        if self.raw {
            return Content::Plain;
        }
        let head: Cow<'_, [u8]> = match parts {
            [first, rest @ ..] if first.len() >= HEAD_BYTES || rest.is_empty() => first[..].into(),
            _ => parts.iter().flatten().copied().take(HEAD_BYTES).collect(),
        };
        detect(&head, path, &self.record_format)
    }

    /// Whether `piece` is a part of a bzip2 file. Other compressed files are not split.
    pub(crate) fn is_bzip2_range(&self, piece: &Piece) -> bool {
        !(self.raw || self.is_exact(piece) || is_whole_file(piece))
            && Codec::from_path(&piece.path) == Some(Codec::Bzip2)
    }

    /// Whether the planner has put the bounds of `piece` between records.
    pub(crate) fn is_exact(&self, piece: &Piece) -> bool {
        self.line_ranges || (self.is_csv && !is_whole_file(piece))
    }

    /// The planner divides no file whose lines end with CR, except into exact pieces.
    pub(crate) fn lone_cr(&self, piece: &Piece) -> LoneCr {
        let is_plain_lines =
            self.record_format == RecordFormat::Lines && !self.is_csv && !self.line_ranges;
        match is_plain_lines && piece.keeps_cr {
            true if is_whole_file(piece) => LoneCr::ByHead,
            true => LoneCr::Data,
            false => LoneCr::LineEnd,
        }
    }

    /// Creates the parser for the decoded bytes of `piece`.
    pub(crate) fn parser(&self, piece: &Piece) -> RecordParser {
        let format = &self.record_format;
        let parser = if self.is_exact(piece) || is_whole_file(piece) {
            RecordParser::from_record_start(format, piece.offset)
        } else if self.is_bzip2_range(piece) {
            // The decoded offsets are unknown. Except at the start of the file, the first line
            // belongs to the previous piece, and the reader announces the end of this one.
            RecordParser::new(format, piece.offset.min(1), u64::MAX)
        } else {
            RecordParser::new(format, piece.offset, piece.offset + piece.length)
        };
        let path = piece.path.clone();
        let to_error = move |reason| Error::Input { path: path.clone(), reason };
        parser
            .skip_byte_order_mark(format.is_text() && !self.raw)
            .keep_line_ends(self.is_csv)
            .with_lone_cr(self.lone_cr(piece))
            .with_limit(RecordLimit::new(self.max_record_bytes, to_error))
    }
}

pub(crate) fn is_whole_file(piece: &Piece) -> bool {
    piece.offset == 0 && piece.last
}
