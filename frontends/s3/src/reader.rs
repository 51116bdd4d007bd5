//! Reads one version of a file. A mount can overwrite a file in place, so each chunk is checked
//! against the version that the reader started with.

use std::{collections::VecDeque, io, ops::Range, sync::Arc};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use parking_lot::Mutex;
use s3s::{
    S3Error,
    crypto::{Checksum as _, Crc64Nvme, Md5},
    dto::StreamingBlob,
};

use crate::{
    error::{Error, Result},
    node::Node,
    object::Object,
    version::Version,
    writer::{CHUNK_BYTES, Source},
};

pub(crate) struct Reader {
    file: Arc<Node>,
    version: Version,
    left: Range<u64>,
    /// The checksums of the remaining chunks, if they were read in advance.
    expected: VecDeque<[u8; 8]>,
}

#[async_trait]
impl Source for Reader {
    /// Fails with [`Error::Raced`] if the file has changed.
    async fn next_chunk(&mut self) -> Result<Option<Bytes>> {
        let start = self.left.start;
        let Some((chunk, now)) = read_chunk(&self.file, &mut self.left).await? else {
            return Ok(None);
        };
        self.file.fs.drop_behind(self.file.ino(), start, chunk.len() as u64);
        let is_same = match self.expected.pop_front() {
            Some(expected) => Crc64Nvme::checksum(&chunk) == expected,
            None => now == self.version,
        };
        if is_same { Ok(Some(chunk)) } else { Err(Error::Raced) }
    }
}

/// Reads the first chunk of `bytes`, and then the file's version.
async fn read_chunk(file: &Node, bytes: &mut Range<u64>) -> Result<Option<(Bytes, Version)>> {
    if bytes.is_empty() {
        return Ok(None);
    }
    let length = (bytes.end - bytes.start).min(CHUNK_BYTES);
    let chunk = match &file.fs.read(file.ino(), bytes.start, length).await?[..] {
        [only] => only.clone(),
        pieces => world::buffer::concatenate(pieces),
    };
    if chunk.len() as u64 != length {
        return Err(Error::Raced);
    }
    bytes.start += length;
    Ok(Some((chunk, Version::new(file.stamped_attributes().await?))))
}

impl Reader {
    pub(crate) fn new(object: &Object, bytes: Range<u64>) -> Self {
        Self {
            file: Arc::clone(&object.node),
            version: object.version,
            left: bytes,
            expected: VecDeque::new(),
        }
    }

    /// Reads all chunks once, and accepts meanwhile that the file grows. Their checksums then take the
    /// place of the version, which cannot tell an append from an overwrite.
    pub(crate) async fn read_in_advance(&mut self) -> Result<()> {
        let mut left = self.left.clone();
        while let Some((chunk, now)) = read_chunk(&self.file, &mut left).await? {
            if now.size <= self.version.size && now != self.version {
                return Err(Error::Raced);
            }
            self.version = now;
            self.expected.push_back(Crc64Nvme::checksum(&chunk));
        }
        Ok(())
    }

    /// The MD5 of the data.
    pub(crate) async fn md5(self) -> Result<u128> {
        let (mut md5, mut left) = (Md5::new(), self.left.clone());
        while let Some((chunk, now)) = read_chunk(&self.file, &mut left).await? {
            if now != self.version {
                return Err(Error::Raced);
            }
            md5.update(&chunk);
        }
        Ok(u128::from_be_bytes(md5.finalize()))
    }

    /// The body of a reply. The first chunk is read now, while a failure can still be retried or
    /// reported. A later one ends the body early, which the client notices by its length.
    pub(crate) async fn into_body(mut self) -> Result<StreamingBlob> {
        let first = self.next_chunk().await?;
        let rest = stream::try_unfold(self, |mut reader| async move {
            match reader.next_chunk().await {
                Ok(chunk) => Ok(chunk.map(|chunk| (chunk, reader))),
                Err(error) => Err(io::Error::other(S3Error::from(error))),
            }
        });
        // `s3s` needs a stream that is `Sync`.
        let chunks = Mutex::new(stream::iter(first.map(Ok)).chain(rest).boxed());
        Ok(StreamingBlob::wrap(stream::poll_fn(move |cx| chunks.lock().poll_next_unpin(cx))))
    }
}
