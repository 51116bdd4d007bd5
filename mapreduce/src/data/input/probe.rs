//! Examines the start of an input file during planning. Map tasks detect the format of whole files
//! themselves, so the planner reads only the files that it must know about.

use std::sync::Arc;

use bytes::Bytes;
use world::World;

use super::{
    decode::{DecodeError, Decoded, unsupported},
    detect::Content,
    options::ReadOptions,
    record::{HEAD_BYTES, LoneCr, RecordFormat, has_cr_lines},
    version::{InputFile, read_exact},
};
use crate::{
    data::{codec::Codec, files::Files},
    error::Error,
};

/// Compressed bytes read to find out what a compressed file contains.
const PREFIX_BYTES: u64 = 64 << 10;
/// Like [`PREFIX_BYTES`], but enough for a whole bzip2 block.
const BZIP2_PREFIX_BYTES: u64 = 2 << 20;

/// The decoding that a file needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Decoding {
    None,
    /// Decompression with the codec that the file's extension names, and nothing else.
    ByExtension(Codec),
    Other,
}

impl Decoding {
    /// Whether a file with this decoding can be split.
    pub(crate) fn is_splittable(self, record_format: &RecordFormat) -> bool {
        match self {
            Self::None => record_format.is_splittable(),
            // Offsets in the decompressed data are unknown when planning, so only lines work.
            Self::ByExtension(Codec::Bzip2) => *record_format == RecordFormat::Lines,
            Self::ByExtension(_) | Self::Other => false,
        }
    }
}

/// Finds the decoding of `file`. Fails if the file has an unsupported format.
pub(crate) async fn probe(
    world: &World,
    files: &Arc<dyn Files>,
    file: &InputFile,
    options: &ReadOptions,
) -> Result<Decoding, Error> {
    if file.size() == 0 {
        return Ok(Decoding::None);
    }
    let head = read_start(files, file, HEAD_BYTES as u64).await?;
    let codec = match options.detect(&head, &file.path) {
        Content::Plain
            if options.lone_cr(&file.whole()) == LoneCr::ByHead && has_cr_lines(&head.concat()) =>
        {
            return Ok(Decoding::Other);
        }
        Content::Plain => return Ok(Decoding::None),
        Content::Utf16(_) => return Ok(Decoding::Other),
        Content::Unsupported(format) => return Err(unsupported(&file.path, format, &[])),
        Content::Compressed(codec) => codec,
    };
    let length = if codec == Codec::Bzip2 { BZIP2_PREFIX_BYTES } else { PREFIX_BYTES };
    let prefix = read_start(files, file, length).await?;
    let (path, records) = (file.path.clone(), options.record_format.clone());
    let open = move || Decoded::open(prefix.into_iter(), &path, &records).map(|f| f.only_codec());
    match world.blocking(open).await {
        Ok(Some(codec)) if Codec::from_path(&file.path) == Some(codec) => {
            Ok(Decoding::ByExtension(codec))
        }
        Err(DecodeError::Unsupported(error)) => Err(error),
        // The prefix may be too short. The map task reports real corruption.
        Ok(_) | Err(DecodeError::Corrupt(_)) => Ok(Decoding::Other),
    }
}

async fn read_start(
    files: &Arc<dyn Files>,
    file: &InputFile,
    length: u64,
) -> Result<Vec<Bytes>, Error> {
    Ok(read_exact(files, &file.whole(), 0, length.min(file.size())).await?.parts)
}
