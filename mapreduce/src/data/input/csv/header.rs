//! Decides whether a table starts with a header of exactly one record.
//!
//! A wrong yes loses or repeats rows, and a wrong no only costs time. So every doubt is a no.

use csv_core::{ReadFieldResult, ReaderBuilder};

use super::quoting::DELIMITERS;

/// The decision needs about this much of a file.
pub(super) const SAMPLE_BYTES: usize = 64 << 10;
const MAX_RECORDS: usize = 32;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Field {
    Empty,
    Number,
    Text,
}

impl Field {
    fn of(text: &[u8]) -> Self {
        let is_of_number = |byte: &u8| byte.is_ascii_digit() || b"+-.,:/ %eE".contains(byte);
        match text.trim_ascii() {
            [] => Self::Empty,
            text if text.iter().all(is_of_number) && text.iter().any(u8::is_ascii_digit) => {
                Self::Number
            }
            _ => Self::Text,
        }
    }
}

/// Whether the first record of `sample` names every column, and the rows start with the second.
pub(super) fn is_complete(sample: &[u8]) -> bool {
    // Some programs skip an empty line, a comment and Excel's `sep=;`.
    if matches!(sample, [] | [b'\r' | b'\n' | b'#', ..]) || sample.starts_with(b"sep=") {
        return false;
    }
    let readings = DELIMITERS.map(|delimiter| records(sample, delimiter));
    let has_one_column = readings.iter().flatten().all(|record| record.len() == 1);
    readings.iter().any(|records| {
        let Some((header, rows)) = records.split_first() else { return false };
        (header.len() > 1 || has_one_column)
            && header.iter().all(|field| *field == Field::Text)
            && rows.iter().all(|row| row.len() == header.len())
            && !(0..header.len()).any(|column| has_second_heading(rows, column))
    })
}

/// Whether the first of `rows` has text above a column of numbers, such as their unit.
fn has_second_heading(rows: &[Vec<Field>], column: usize) -> bool {
    let Some((first, later)) = rows.split_first() else { return false };
    let has = |kind: Field| later.iter().skip(1).any(|row| row[column] == kind);
    first[column] == Field::Text && has(Field::Number) && !has(Field::Text)
}

/// The first whole records of `sample`.
fn records(mut sample: &[u8], delimiter: u8) -> Vec<Vec<Field>> {
    let mut parser = ReaderBuilder::new().delimiter(delimiter).build();
    let mut records = Vec::new();
    let mut record = Vec::new();
    let mut text = vec![0; sample.len()];
    while !sample.is_empty() && records.len() < MAX_RECORDS {
        let (result, read, written) = parser.read_field(sample, &mut text);
        let ReadFieldResult::Field { record_end } = result else { break };
        sample = &sample[read..];
        record.push(Field::of(&text[..written]));
        if record_end {
            records.push(std::mem::take(&mut record));
        }
    }
    records
}
