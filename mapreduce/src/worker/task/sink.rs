//! The output file of a task. The record thread formats the data, and an async task writes it to
//! the file system. A bounded queue connects the two.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::mpsc;

use crate::{
    data::{
        codec::encode::Encoder,
        files::{Files, locks},
    },
    error::Error,
    protocol::spec::JobSpec,
};

/// Size of one write.
const WRITE_BYTES: usize = 1 << 20;
/// Maximum number of queued writes.
const QUEUE_CAPACITY: usize = 4;

/// The producer side. Its calls block, so it must run on its own thread.
pub(crate) struct Sink {
    buffer: Vec<u8>,
    encoder: Option<Encoder>,
    /// Write nothing, not even the header of a compressed file, if there are no records.
    lazy: bool,
    to: mpsc::Sender<Bytes>,
    /// Records written.
    pub(crate) records: u64,
}

/// The consumer side, which writes the file.
pub(crate) struct PartFile {
    files: Arc<dyn Files>,
    path: String,
    /// The job's output directory.
    output: String,
    from: mpsc::Receiver<Bytes>,
}

/// Creates both sides for the output file at `path`.
pub(crate) fn part(
    files: &Arc<dyn Files>,
    path: &str,
    spec: &JobSpec,
) -> Result<(Sink, PartFile), Error> {
    let (to, from) = mpsc::channel(QUEUE_CAPACITY);
    let encoder = spec.output_codec().map(Encoder::new).transpose().map_err(compression_error)?;
    let sink = Sink { buffer: Vec::new(), encoder, lazy: spec.lazy, to, records: 0 };
    let output = spec.output.clone();
    Ok((sink, PartFile { files: files.clone(), path: path.to_owned(), output, from }))
}

fn compression_error(error: std::io::Error) -> Error {
    Error::disk("compressing the output", error)
}

impl Sink {
    /// Writes one record, given as the byte strings to concatenate.
    pub(crate) fn record(&mut self, parts: &[&[u8]]) -> Result<(), Error> {
        for part in parts {
            self.buffer.extend_from_slice(part);
        }
        self.records += 1;
        if self.buffer.len() >= WRITE_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<(), Error> {
        let chunk = match &mut self.encoder {
            None => std::mem::take(&mut self.buffer),
            Some(encoder) => {
                let compressed = encoder.compress(&self.buffer).map_err(compression_error)?;
                self.buffer.clear();
                compressed
            }
        };
        self.send(chunk)
    }

    fn send(&self, chunk: Vec<u8>) -> Result<(), Error> {
        if chunk.is_empty() {
            return Ok(());
        }
        // The writer has failed and reports the cause itself.
        self.to.blocking_send(chunk.into()).map_err(|_| Error::Cancelled)
    }

    /// Flushes the remaining data and returns the number of records.
    pub(crate) fn finish(mut self) -> Result<u64, Error> {
        if self.lazy && self.records == 0 {
            return Ok(0);
        }
        self.flush()?;
        if let Some(encoder) = self.encoder.take() {
            self.send(encoder.finish().map_err(compression_error)?)?;
        }
        Ok(self.records)
    }
}

impl PartFile {
    /// Writes until the [`Sink`] is finished or dropped, then syncs the file. Returns its size.
    pub(crate) async fn write(self) -> Result<u64, Error> {
        let failed = |error| Error::files(format!("writing {}", self.path), error);
        let ino = locks::without_prefetch(self.files.create(&self.path)).await.map_err(failed)?;
        // Other attempts and the coordinator need these directories, also if this worker stalls.
        let releasing = locks::release_path(
            &self.files,
            locks::parent(&self.output),
            locks::parent(&self.path),
        );
        let mut from = self.from;
        let writing = async {
            let mut size = 0;
            while let Some(chunk) = from.recv().await {
                let length = chunk.len() as u64;
                self.files.write(ino, size, chunk).await.map_err(failed)?;
                size += length;
            }
            Ok(size)
        };
        let ((), written): ((), Result<u64, Error>) = tokio::join!(releasing, writing);
        drop(from);
        let finished = self.files.finish(ino).await.map_err(failed);
        locks::release(&self.files, &[ino]).await;
        let size = written?;
        finished.map(|()| size)
    }
}
