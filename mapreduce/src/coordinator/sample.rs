//! Chooses key ranges for a total-order sort. Keys are sampled from the start of splits across the
//! input and divided into ranges of equal count, one per partition.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use futures_util::{StreamExt as _, stream};
use world::World;

use crate::{
    api::{
        Job,
        raw::{RawOutput, RawRecord},
    },
    data::{
        files::Files,
        input::{
            detect::Content,
            options::ReadOptions,
            plan::Split,
            record::{ParsedRecord, RecordFormat, RecordParser},
            scan::scan,
            version::read_exact,
        },
    },
    error::Error,
    proto::Piece,
    protocol::spec::{JobSpec, Shuffle},
};

/// Maximum number of splits sampled.
const MAX_SAMPLED_SPLITS: usize = 100;
/// Bytes read from each sampled split.
const SAMPLE_BYTES: u64 = 64 << 10;
/// Decoded bytes read from a compressed or UTF-16 split.
const DECODED_SAMPLE_BYTES: u64 = 256 << 10;
/// Number of splits sampled concurrently.
const MAX_CONCURRENT_READS: usize = 8;

/// Collects the keys that a mapper emits.
struct Keys(Vec<Vec<u8>>);

impl RawOutput for Keys {
    fn emit(&mut self, key: &[u8], _: &[u8]) -> Result<(), Error> {
        self.0.push(key.to_vec());
        Ok(())
    }

    fn count(&mut self, _: &str, _: &str, _: u64) {}
}

/// Returns the offsets and bytes of the first records of a piece.
async fn first_records(
    (world, files): (&World, &Arc<dyn Files>),
    options: &ReadOptions,
    piece: &Piece,
) -> Result<Vec<(u64, Vec<u8>)>, Error> {
    let mut records = Vec::new();
    let mut collect = |record: ParsedRecord<'_>| {
        records.push((record.offset, record.bytes.to_vec()));
        Ok(())
    };
    // A plain piece needs one small read, without the read-ahead of a scan.
    if !options.line_ranges && !options.is_bzip2_range(piece) {
        let length = SAMPLE_BYTES.min(piece.length);
        let parts = read_exact(files, piece, piece.offset, length).await?.parts;
        if piece.offset > 0 || options.detect(&parts, &piece.path) == Content::Plain {
            let end = piece.offset + length;
            let mut parser = RecordParser::new(&options.record_format, piece.offset, end);
            for part in parts {
                parser.feed(&part, &mut collect)?;
            }
            return Ok(records);
        }
    }
    scan((world, files), options, (piece, DECODED_SAMPLE_BYTES), collect).await?;
    Ok(records)
}

/// The range partitioning for `job`, or `None` if the job does not need one.
pub(crate) async fn ranges(
    (world, files): (&World, &Arc<dyn Files>),
    job: &Job,
    spec: &JobSpec,
    splits: &[Split],
) -> Result<Option<Shuffle>, Error> {
    if spec.reduces < 2 || !job.total_order {
        return Ok(None);
    }
    let mut keys = Keys(Vec::new());
    let step = splits.len().div_ceil(MAX_SAMPLED_SPLITS).max(1);
    let pieces = splits.iter().step_by(step).filter_map(|split| split.pieces.first());
    // A whole file is too large for a sample.
    let pieces = pieces.filter(|_| spec.records != RecordFormat::Whole);
    let options = &spec.read_options();
    let samples: Vec<_> = pieces
        .map(|piece| async move { (piece, first_records((world, files), options, piece).await) })
        .collect();
    let mut samples = stream::iter(samples).buffered(MAX_CONCURRENT_READS);
    while let Some((piece, records)) = samples.next().await {
        let mut mapper = (job.mapper)(false);
        for (offset, bytes) in records? {
            let (path, named_from) = (piece.path.as_str(), spec.named_from);
            let record = RawRecord { path, named_from, offset, bytes: &bytes };
            // A bad record is ignored here and reported by the attempt that maps it.
            if catch_unwind(AssertUnwindSafe(|| mapper.map(&record, &mut keys))).is_err() {
                mapper = (job.mapper)(false);
            }
        }
    }
    let Keys(mut keys) = keys;
    keys.sort_unstable();
    let parts = spec.reduces as usize;
    let boundary = |part: usize| keys.get(keys.len() * part / parts).cloned();
    Ok(Some(Shuffle::ranges((1..parts).filter_map(boundary).collect())))
}
