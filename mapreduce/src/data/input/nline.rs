//! Plans splits of a fixed number of lines, like Hadoop's `NLineInputFormat`. A split never spans
//! files, and an empty file has none.

use std::sync::Arc;

use world::World;

use super::{options::ReadOptions, plan::Split, scan::scan, version::InputFile};
use crate::{data::files::Files, error::Error, proto::Piece};

/// Maximum number of splits. The coordinator keeps all of them in memory and in the journal.
const MAX_SPLITS: usize = 1_000_000;

/// Reads all of `inputs` and divides each file into splits of `lines` lines.
pub(crate) async fn splits(
    (world, files): (&World, &Arc<dyn Files>),
    inputs: &[InputFile],
    options: &ReadOptions,
    lines: u64,
) -> Result<Vec<Split>, Error> {
    let options = ReadOptions { line_ranges: false, ..options.clone() };
    let mut splits = Vec::new();
    for file in inputs {
        let whole = file.whole();
        let (mut starts, mut number) = (Vec::new(), 0_u64);
        let size = scan((world, files), &options, (&whole, u64::MAX), |line| {
            if number.is_multiple_of(lines) {
                // The first line starts after a byte order mark, but the first split does not.
                starts.push(if number == 0 { 0 } else { line.offset });
            }
            number += 1;
            if splits.len() + starts.len() > MAX_SPLITS {
                return Err(Error::Spec(format!(
                    "the input needs more than {MAX_SPLITS} map tasks of {lines} lines; raise \
                     mapreduce.input.lineinputformat.linespermap"
                )));
            }
            Ok(())
        })
        .await?;
        let ends = starts.iter().skip(1).chain([&size]);
        for (&offset, &end) in starts.iter().zip(ends) {
            let piece = Piece { offset, length: end - offset, last: end == size, ..whole.clone() };
            splits.push(Split { bytes: piece.length, pieces: vec![piece], held: Vec::new() });
        }
    }
    Ok(splits)
}
