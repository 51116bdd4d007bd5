//! Reads one version of a file. A mount can overwrite a file in place, so each chunk is checked
//! against the version that the reader started with.

use std::{io, ops::Range, sync::Arc};

use async_trait::async_trait;
use bytes::Bytes;
use fs::Attributes;
use futures_util::{StreamExt as _, stream};
use parking_lot::Mutex;
use s3s::{S3Error, dto::StreamingBlob};

use crate::{
    error::{Error, Result},
    node::Node,
    writer::{CHUNK_BYTES, Source},
};

pub(crate) struct Reader {
    file: Arc<Node>,
    version: Attributes,
    left: Range<u64>,
}

#[async_trait]
impl Source for Reader {
    /// Fails with [`Error::Raced`] if the file has changed.
    async fn next_chunk(&mut self) -> Result<Option<Bytes>> {
        if self.left.is_empty() {
            return Ok(None);
        }
        let (fs, ino, offset) = (&self.file.fs, self.file.ino(), self.left.start);
        let length = (self.left.end - offset).min(CHUNK_BYTES);
        let pieces = fs.read(ino, offset, length).await?;
        fs.drop_behind(ino, offset, length);
        let chunk = match &pieces[..] {
            [only] => only.clone(),
            pieces => world::buffer::concatenate(pieces),
        };
        let now = self.file.current_attributes().await?;
        if chunk.len() as u64 != length || !has_same_data(&self.version, &now) {
            return Err(Error::Raced);
        }
        self.version = now;
        self.left.start += length;
        Ok(Some(chunk))
    }
}

/// A new ctime may hide a write whose mtime was restored. It is accepted only together with a new
/// link count, which is how a PUT or a DELETE of the key shows.
fn has_same_data(before: &Attributes, now: &Attributes) -> bool {
    (before.size, before.mtime) == (now.size, now.mtime)
        && (before.ctime == now.ctime || before.nlink != now.nlink)
}

impl Reader {
    pub(crate) fn new(file: &Arc<Node>, bytes: Range<u64>) -> Self {
        Self { file: Arc::clone(file), version: file.attributes, left: bytes }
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
