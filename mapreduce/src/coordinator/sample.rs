//! Ranges of keys for a total order: keys are sampled from the begin of splits all over the input, and cut into as many
//! ranges of equal count as there are partitions. What the job does is not known here.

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
            plan::{Compressed, Split},
            record::{Cutter, RecordFormat},
        },
    },
    error::Error,
    proto::Piece,
    protocol::spec::{JobSpec, Shuffle},
};

/// Splits that are looked into.
const SPLITS: usize = 100;
/// Bytes that are looked at in each.
const BYTES: u64 = 64 << 10;
/// The same for a file that can only be decompressed by whole blocks: one is surely in it.
const BLOCK: u64 = 2 << 20;
/// Splits that are looked into at once.
const ABREAST: usize = 8;

/// Keeps the keys that a mapper emits.
struct Keys(Vec<Vec<u8>>);

impl RawOutput for Keys {
    fn emit(&mut self, key: &[u8], _: &[u8]) -> Result<(), Error> {
        self.0.push(key.to_vec());
        Ok(())
    }

    fn count(&mut self, _: &str, _: &str, _: u64) {}
}

/// Text from the begin of a piece.
async fn begin(files: &dyn Files, piece: &Piece) -> Result<Vec<Bytes>, Error> {
    let kind = Compressed::of(&piece.path);
    let length = if kind == Compressed::Bzip2 { BLOCK } else { BYTES };
    let failed = |error| Error::files(format!("sampling {}", piece.path), error);
    let read = files.read(InodeNo(piece.ino), piece.offset, length.min(piece.length));
    let parts = read.await.map_err(failed)?;
    let plain = match kind {
        Compressed::No => return Ok(parts),
        // What is damaged is the business of the attempt that reads all of it.
        Compressed::Gzip => {
            let mut decoder = MultiGzDecoder::new(Vec::new());
            let _ = parts.iter().try_for_each(|part| decoder.write_all(part));
            std::mem::take(decoder.get_mut())
        }
        Compressed::Bzip2 => {
            let mut blocks = Blocks::new(piece.offset);
            let found = parts.iter().find_map(|part| blocks.feed(part).ok()?.into_iter().next());
            found.and_then(|block| block.unpack().ok()).unwrap_or_default()
        }
    };
    Ok(vec![plain.into()])
}

/// The ranges for `job`; none if it has no use for them.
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
    let step = splits.len().div_ceil(SPLITS).max(1);
    let pieces = splits.iter().step_by(step).filter_map(|split| split.pieces.first());
    let texts = pieces.map(|piece| async move { (piece, begin(files, piece).await) });
    let mut texts = stream::iter(texts).buffered(ABREAST);
    while let Some((piece, parts)) = texts.next().await {
        let parts = parts?;
        let length: u64 = parts.iter().map(|part| part.len() as u64).sum();
        let mut cutter = match (&spec.records, Compressed::of(&piece.path)) {
            (RecordFormat::Whole, _) => Cutter::new(&RecordFormat::Whole, 0, 0),
            (rule, Compressed::No) => Cutter::new(rule, piece.offset, piece.offset + length),
            (rule, _) => Cutter::new(rule, piece.offset.min(1), u64::MAX),
        };
        let mut mapper = (job.mapper)(false);
        for part in parts {
            cutter.feed(&part, &mut |cut| {
                let (path, named_from) = (piece.path.as_str(), spec.named_from);
                let record = RawRecord { path, named_from, offset: cut.offset, bytes: cut.bytes };
                // A bad record is the business of the attempt that maps it.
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
    let begin = |part: usize| keys.get(keys.len() * part / parts).cloned();
    Ok(Some(Shuffle::ranges((1..parts).filter_map(begin).collect())))
}
