//! Lets small tables share a task, and one header.

use std::sync::Arc;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use world::World;

use super::{header, is_table};
use crate::{
    data::{
        files::Files,
        input::{
            options::ReadOptions,
            plan::{self, Split, SplitOptions},
            record::RecordFormat,
            scan::scan,
            version::InputFile,
        },
    },
    error::Error,
};

const MAX_CONCURRENT_READS: usize = 16;

/// The files that may share a task.
#[derive(PartialEq, Eq)]
enum Group {
    Text,
    /// The tables with this header.
    Tables(Vec<u8>),
    /// The input file with this index, which may or may not have a header.
    Alone(usize),
}

/// As [`plan::splits`], but a table shares a task only with its neighbours of the same header.
pub(crate) async fn splits(
    (world, files): (&World, &Arc<dyn Files>),
    input: &[InputFile],
    (reading, splitting): (&ReadOptions, &SplitOptions<'_>),
) -> Result<Vec<Split>, Error> {
    let group = async |index: usize| -> Result<Group, Error> {
        let file = &input[index];
        if !is_table(&file.path) {
            return Ok(Group::Text);
        }
        let is_shared = splitting.is_small(file)
            && reading.record_format == RecordFormat::Lines
            && reading.header_records.is_none_or(|records| records == 1);
        let header =
            if is_shared { read_header((world, files), reading, file).await? } else { None };
        Ok(header.map_or(Group::Alone(index), Group::Tables))
    };
    let found: Vec<_> = (0..input.len()).map(&group).collect();
    let found: Vec<_> = stream::iter(found).buffered(MAX_CONCURRENT_READS).try_collect().await?;
    let grouped = Vec::from_iter(found.into_iter().zip(input));
    let mut splits = Vec::new();
    for members in grouped.chunk_by(|one, next| one.0 == next.0) {
        let group = &members[0].0;
        for mut split in plan::splits(members.iter().map(|(_, file)| *file), splitting) {
            for piece in split.pieces.iter_mut().skip(1) {
                piece.skips_header = matches!(group, Group::Tables(_));
            }
            splits.push(split);
        }
    }
    Ok(splits)
}

/// The first line of `file`, if it is certain to be the whole header.
async fn read_header(
    access: (&World, &Arc<dyn Files>),
    options: &ReadOptions,
    file: &InputFile,
) -> Result<Option<Vec<u8>>, Error> {
    let mut sample = Vec::new();
    scan(access, options, (&file.whole(), header::SAMPLE_BYTES as u64), |line| {
        sample.extend(line.bytes.iter().chain(b"\n"));
        Ok(())
    })
    .await?;
    let first = sample.split(|byte| *byte == b'\n').next().unwrap_or_default();
    let has_one_line = memchr::memchr_iter(b'"', first).count().is_multiple_of(2);
    Ok((has_one_line && header::is_complete(&sample)).then(|| first.to_vec()))
}
