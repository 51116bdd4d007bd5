//! CSV input: each map reads the header of its file, and whole records.
//!
//! A line break may lie inside quotes, and no byte near it proves whether it does. So the planner reads
//! a large file from its start to find the [bounds] of its splits. The maps pass their lines on
//! as [`Rows`].

pub(crate) mod bounds;
pub(crate) mod combine;
mod header;
mod quoting;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use world::World;

use super::{options::ReadOptions, plan::Split, scan::scan, version::InputFile};
use crate::{data::files::Files, error::Error, proto::Piece};
use bounds::Bounds;
use quoting::{Dialects, without_end};

/// A split of this many times the target size is worth a warning.
const UNEVEN_FACTOR: u64 = 4;

/// The property that gives the number of records before the rows.
pub(crate) const HEADER_RECORDS: &str = "plumeria.csv.header.records";

/// Whether `path` is named like a table, which may be compressed.
pub(crate) fn is_table(path: &str) -> bool {
    let name = path.rsplit('/').next().unwrap_or(path).to_ascii_lowercase();
    let mut extensions = name.rsplit('.').take(name.matches('.').count().min(2));
    extensions.any(|extension| ["csv", "tsv"].contains(&extension))
}

/// Reads a plain `file`, and divides it into splits of about `target` bytes. Calls `report` with the
/// offset that it has reached.
pub(crate) async fn splits(
    (world, files): (&World, &Arc<dyn Files>),
    file: &InputFile,
    (options, target): (&ReadOptions, u64),
    mut report: impl FnMut(u64),
) -> Result<Vec<Split>, Error> {
    let mut bounds = Bounds::new(file.size(), target, options.header_records);
    scan((world, files), options, (&file.whole(), u64::MAX), |line| {
        bounds.add(line);
        report(line.offset);
        Ok(())
    })
    .await?;
    let (header_length, ranges) = bounds.finish();
    if ranges.iter().any(|range| (range.end - range.start) / UNEVEN_FACTOR >= target.max(1 << 20)) {
        tracing::warn!(
            "one task reads all or much of {}, because its header or its quotes could be read in \
             more than one way; -D {HEADER_RECORDS}=N gives the number of records before its rows",
            fs::path::display(&file.path)
        );
    }
    let splits = ranges.into_iter().map(|range| {
        let header_length = if range.start == 0 { 0 } else { header_length };
        let piece = Piece { header_length, ..file.piece(range.start, range.end - range.start) };
        Split { bytes: piece.length, pieces: vec![piece], held: Vec::new() }
    });
    Ok(splits.collect())
}

/// The part of a CSV file to which a line belongs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Line {
    /// The header, or an empty line between rows.
    NoRow,
    /// The first line of a row.
    Row,
    /// A further line of a row with a quoted line break.
    Continuation,
}

/// Follows the records in the lines of one map.
pub(crate) struct Rows {
    /// `None` until the first line that is not empty.
    dialects: Option<Dialects>,
    /// The records of the header that have not ended yet.
    header_records: u64,
}

impl Rows {
    pub(crate) const fn new(header_records: u64) -> Self {
        Self { dialects: None, header_records }
    }

    /// Classifies the next line, which includes its end. Also returns the bytes for the mapper, in two
    /// parts: a record ends with LF, and a line break that may be inside quotes stays as it is.
    pub(crate) fn next<'a>(&mut self, line: &'a [u8]) -> (Line, [&'a [u8]; 2]) {
        let text = without_end(line);
        if self.dialects.is_none() && text.is_empty() {
            self.header_records -= u64::from(self.header_records > 1);
            return (Line::NoRow, [text, b"\n"]);
        }
        let dialects = self.dialects.get_or_insert_with(Dialects::new);
        let kind = match (self.header_records == 0, dialects.is_likely_open()) {
            (true, true) => Line::Continuation,
            (true, false) if !text.is_empty() => Line::Row,
            _ => Line::NoRow,
        };
        dialects.advance(text);
        let ends_header_record = self.header_records > 0 && !dialects.is_likely_open();
        let may_be_quoted = dialects.open().any(|is_open| is_open) && text.len() < line.len();
        self.header_records -= u64::from(ends_header_record);
        if ends_header_record && self.header_records > 0 {
            // A title says nothing about the delimiter.
            self.dialects = None;
        }
        (kind, if may_be_quoted { [line, b""] } else { [text, b"\n"] })
    }
}
