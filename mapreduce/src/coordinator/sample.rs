//! Chooses key ranges for a total-order sort. Keys are sampled from the start of splits across the
//! input and divided into ranges of equal count, one per partition.

use std::{
    io::Write as _,
    panic::{AssertUnwindSafe, catch_unwind},
};

use bytes::Bytes;
use flate2::write::MultiGzDecoder;
use fs::InodeNo;
use futures_util::{StreamExt as _, stream};

use crate::{
    api::{
        Job,
        raw::{RawOutput, RawRecord},
    },
    data::{
        files::Files,
        input::{
            bzip2::Blocks,
            plan::{Compression, Split},
            record::{RecordFormat, RecordParser},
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
/// Bytes read from a bzip2 split: enough to contain a whole block.
const BZIP2_SAMPLE_BYTES: u64 = 2 << 20;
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

/// Reads and decompresses the start of a piece.
async fn read_prefix(files: &dyn Files, piece: &Piece) -> Result<Vec<Bytes>, Error> {
    let kind = Compression::of(&piece.path);
    let length = if kind == Compression::Bzip2 { BZIP2_SAMPLE_BYTES } else { SAMPLE_BYTES };
    let failed = |error| Error::files(format!("sampling {}", piece.path), error);
    let read = files.read(InodeNo(piece.ino), piece.offset, length.min(piece.length));
    let parts = read.await.map_err(failed)?;
    let plain = match kind {
        Compression::No => return Ok(parts),
        // Errors are ignored here and reported by the attempt that reads the piece.
        Compression::Gzip => {
            let mut decoder = MultiGzDecoder::new(Vec::new());
            let _ = parts.iter().try_for_each(|part| decoder.write_all(part));
            std::mem::take(decoder.get_mut())
        }
        Compression::Bzip2 => {
            let mut blocks = Blocks::new(piece.offset);
            let found = parts.iter().find_map(|part| blocks.feed(part).ok()?.into_iter().next());
            found.and_then(|block| block.unpack().ok()).unwrap_or_default()
        }
    };
    Ok(vec![plain.into()])
}

/// The range partitioning for `job`, or `None` if the job does not need one.
pub(crate) async fn ranges(
    files: &dyn Files,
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
    let texts = pieces.map(|piece| async move { (piece, read_prefix(files, piece).await) });
    let mut texts = stream::iter(texts).buffered(MAX_CONCURRENT_READS);
    while let Some((piece, parts)) = texts.next().await {
        let parts = parts?;
        let length: u64 = parts.iter().map(|part| part.len() as u64).sum();
        let mut parser = match (&spec.records, Compression::of(&piece.path)) {
            (RecordFormat::Whole, _) => RecordParser::new(&RecordFormat::Whole, 0, 0),
            (record_format, Compression::No) => {
                RecordParser::new(record_format, piece.offset, piece.offset + length)
            }
            (record_format, _) => RecordParser::new(record_format, piece.offset.min(1), u64::MAX),
        };
        let mut mapper = (job.mapper)(false);
        for part in parts {
            parser.feed(&part, &mut |parsed| {
                let (path, named_from) = (piece.path.as_str(), spec.named_from);
                let record =
                    RawRecord { path, named_from, offset: parsed.offset, bytes: parsed.bytes };
                // A bad record is ignored here and reported by the attempt that maps it.
                let mapped = catch_unwind(AssertUnwindSafe(|| mapper.map(&record, &mut keys)));
                if mapped.is_err() {
                    mapper = (job.mapper)(false);
                }
                Ok(())
            })?;
        }
    }
    let Keys(mut keys) = keys;
    keys.sort_unstable();
    let parts = spec.reduces as usize;
    let boundary = |part: usize| keys.get(keys.len() * part / parts).cloned();
    Ok(Some(Shuffle::ranges((1..parts).filter_map(boundary).collect())))
}
