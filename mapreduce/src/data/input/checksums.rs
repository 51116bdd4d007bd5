//! Shows that the maps of a job have read one state of its input.
//!
//! Each map records the checksums of what it reads. While no map sees a file whose change time has
//! moved, all have read the planned state. Otherwise the ranges of the changed files are read again after
//! the last map. If they are the same, all maps have read the state of that moment.

use std::{collections::BTreeSet, sync::Arc};

use bytes::Bytes;
use crc_fast::{CrcAlgorithm, Digest};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::{
    plan::Split,
    version::{self, total_length},
};
use crate::{
    data::files::Files,
    error::Error,
    proto::{Piece, RangeRead},
};

const ALGORITHM: CrcAlgorithm = CrcAlgorithm::Crc64Nvme;
const READ_BYTES: u64 = 1 << 20;
const MAX_CONCURRENT_RANGES: usize = 8;

/// The ranges that one attempt has read.
#[derive(Default)]
pub(crate) struct Recorder {
    ranges: Vec<RangeRead>,
    /// Of the last range.
    digest: Option<Box<Digest>>,
}

impl Recorder {
    /// Adds the bytes at `offset` of the file of the piece with this index.
    pub(super) fn add(&mut self, piece: usize, offset: u64, read: &version::Read) {
        let piece = piece as u32;
        let continues =
            |last: &RangeRead| (last.piece, last.offset + last.length) == (piece, offset);
        if !self.ranges.last().is_some_and(continues) {
            self.ranges.push(RangeRead { piece, offset, ..RangeRead::default() });
            self.digest = None;
        }
        let digest = self.digest.get_or_insert_with(|| Digest::new(ALGORITHM).into());
        read.parts.iter().for_each(|part| digest.update(part));
        if let Some(last) = self.ranges.last_mut() {
            last.length += total_length(&read.parts);
            last.checksum = digest.finalize();
            last.may_have_changed |= read.may_have_changed;
        }
    }

    pub(crate) fn into_ranges(self) -> Vec<RangeRead> {
        self.ranges
    }
}

/// What all finished attempts have read, by map. A reduce may have used any of them.
#[derive(Default)]
pub(crate) struct RangesRead(BTreeSet<(u32, RangeRead)>);

impl RangesRead {
    pub(crate) fn add(&mut self, map: u32, ranges: impl IntoIterator<Item = RangeRead>) {
        self.0.extend(ranges.into_iter().map(|range| (map, range)));
    }

    pub(crate) fn may_have_changed(&self) -> bool {
        self.0.iter().any(|(_, range)| range.may_have_changed)
    }

    /// Fails unless the files of `splits` still have the bytes that were read.
    pub(crate) async fn verify(
        &self,
        files: &Arc<dyn Files>,
        splits: &[Split],
    ) -> Result<(), Error> {
        let checks = self.0.iter().filter_map(|(map, range)| {
            let piece = splits.get(*map as usize)?.pieces.get(range.piece as usize)?;
            Some(verify(files, piece, range))
        });
        stream::iter(Vec::from_iter(checks)).buffered(MAX_CONCURRENT_RANGES).try_collect().await
    }
}

async fn verify(files: &Arc<dyn Files>, piece: &Piece, range: &RangeRead) -> Result<(), Error> {
    if !version::may_have_changed(files, piece).await? {
        return Ok(());
    }
    let mut digest = Box::new(Digest::new(ALGORITHM));
    let end = range.offset.saturating_add(range.length);
    for offset in (range.offset..end).step_by(READ_BYTES as usize) {
        let parts: Vec<Bytes> =
            version::read_exact(files, piece, offset, READ_BYTES.min(end - offset)).await?.parts;
        parts.iter().for_each(|part| digest.update(part));
    }
    if digest.finalize() == range.checksum { Ok(()) } else { Err(version::rewritten(piece)) }
}
