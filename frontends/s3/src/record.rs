//! What the gateway stores about an object or an upload, as JSON in an extended attribute.

use std::ops::Range;

use fs::Attributes;
use serde::{Deserialize, Serialize};

use crate::{
    audience::Audience,
    checksum::{Algorithm, Checksum, Digests, md5_hex},
    headers::StoredHeaders,
    version::Version,
};

/// The extended attribute that holds a [`Record`] or an [`UploadRecord`].
pub(crate) const ATTRIBUTE: &[u8] = b"user.plumeria.s3";

/// The most runs in [`Content::parts`]. Beyond that, the sizes are not stored.
const MAX_PART_RUNS: usize = 64;

/// What identifies the data of an object.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Content {
    /// Without quotes.
    pub(crate) etag: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) checksum: Option<Checksum>,
    /// The multipart upload that made the object, so that its completion can be repeated.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) upload: Option<String>,
    /// The sizes of the parts, in runs of a size and a count.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) parts: Vec<(u64, u32)>,
    /// The ETag stands for the file's attributes, because a mount has written the data.
    #[serde(skip)]
    pub(crate) is_derived: bool,
}

impl Content {
    /// Identifies a file without reading it. The suffix tells clients that the ETag is not an MD5.
    pub(crate) fn derived(file: &Version) -> Self {
        let etag = format!("{:032x}-1", file.hash());
        Self { etag, is_derived: true, ..Self::default() }
    }

    pub(crate) fn from_digests(digests: Digests) -> Self {
        let (etag, checksum) = digests.finish();
        Self { etag, checksum, ..Self::default() }
    }

    pub(crate) fn empty() -> Self {
        Self { etag: md5_hex(&[]), ..Self::default() }
    }

    pub(crate) fn set_part_sizes(&mut self, sizes: &[u64]) {
        let runs = sizes.chunk_by(|a, b| a == b).map(|run| (run[0], run.len() as u32));
        self.parts = runs.collect();
        if self.parts.len() > MAX_PART_RUNS {
            self.parts.clear();
        }
    }

    pub(crate) fn part_count(&self) -> u64 {
        self.parts.iter().map(|(_, count)| u64::from(*count)).sum()
    }

    /// The bytes of the part with this index, which starts at zero.
    pub(crate) fn part_range(&self, mut index: u32) -> Option<Range<u64>> {
        let mut start = 0_u64;
        for &(size, count) in &self.parts {
            start = start.checked_add(size.checked_mul(index.min(count).into())?)?;
            if index < count {
                return Some(start..start.checked_add(size)?);
            }
            index -= count;
        }
        None
    }
}

/// The record of an object or a part.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Record {
    /// The size and the mtime of the file that the record describes.
    size: u64,
    mtime: (i64, u32),
    pub(crate) headers: StoredHeaders,
    pub(crate) content: Content,
}

impl Record {
    pub(crate) const fn new(file: &Attributes, headers: StoredHeaders, content: Content) -> Self {
        Self { size: file.size, mtime: (file.mtime.seconds, file.mtime.nanos), headers, content }
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let record: Self = serde_json::from_slice(bytes).ok()?;
        let etag = &record.content.etag;
        let is_valid = (32..=40).contains(&etag.len())
            && etag.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-');
        is_valid.then_some(record)
    }

    /// The parts of the record that still hold for `file`.
    ///
    /// The headers hold until the file is written. The content and any hash hold only until its mtime
    /// is set, because a program can restore that after a write.
    pub(crate) fn apply_to(self, file: &Version) -> (StoredHeaders, Content) {
        if (self.size, self.mtime) != (file.size, (file.mtime.seconds, file.mtime.nanos)) {
            (StoredHeaders::default(), Content::derived(file))
        } else if file.is_as_written() {
            (self.headers, self.content)
        } else {
            (self.headers.without_md5(), Content::derived(file))
        }
    }
}

/// The record of a multipart upload.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct UploadRecord {
    pub(crate) key: String,
    pub(crate) headers: StoredHeaders,
    pub(crate) algorithm: Option<Algorithm>,
    /// The object's checksum is computed from those of the parts, and not from its data.
    pub(crate) is_composite: bool,
    pub(crate) audience: Audience,
}

impl UploadRecord {
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes).ok()
    }
}

pub(crate) fn encode(record: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(record).expect("a record has only string keys")
}
