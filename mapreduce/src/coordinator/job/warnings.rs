//! Suggests faster ways to run a job.

use crate::{
    data::{
        codec::Codec,
        input::{
            csv::is_table,
            plan::{Split, max_last_split},
        },
    },
    protocol::{
        spec::JobSpec,
        streaming::{InputClass, Streaming},
    },
};

/// Starting a task costs about as much as reading a file of this size.
const SMALL_FILE_BYTES: u64 = 256 << 10;
/// From this number on, small files cost seconds.
const MANY_FILES: usize = 200;

/// The warnings about a planned job.
pub(super) fn before(spec: &JobSpec, splits: &[Split]) -> Vec<String> {
    let Some(program) = spec.streaming() else { return Vec::new() };
    [whole_table(spec, splits), small_files(program, splits)].into_iter().flatten().collect()
}

fn whole_table(spec: &JobSpec, splits: &[Split]) -> Option<String> {
    let mut pieces =
        splits.iter().flat_map(|split| &split.pieces).filter(|_| spec.keeps_tables_whole());
    let large = pieces.find(|piece| {
        piece.length > max_last_split(spec.split_bytes)
            && is_table(&piece.path)
            && Codec::from_path(&piece.path).is_none()
    })?;
    Some(format!(
        "one task reads all of {}, which may have a header; -inputformat CsvInputFormat is faster, and \
         gives each mapper the header and whole rows",
        fs::path::display(&large.path)
    ))
}

fn small_files(program: &Streaming, splits: &[Split]) -> Option<String> {
    let is_small = |split: &&Split| {
        split.bytes < SMALL_FILE_BYTES
            && matches!(&split.pieces[..], [it] if it.offset == 0 && it.last)
    };
    let count = splits.iter().filter(is_small).count();
    (program.input_class == InputClass::Unspecified && count >= MANY_FILES).then(|| {
        format!(
            "{count} small files take a task each; -inputformat CombineTextInputFormat is much faster, \
             if the mapper needs to know neither the name nor the start of each file"
        )
    })
}
