//! Reads the pieces of a split into a bounded queue. Plain files use concurrent read-ahead, and
//! compressed files go through a decompressor.

use std::{io::Write as _, sync::Arc, sync::atomic::AtomicU64, sync::atomic::Ordering};

use bytes::Bytes;
use flate2::write::MultiGzDecoder;
use fs::InodeNo;
use futures_util::{StreamExt, stream};
use tokio::sync::mpsc;
use world::World;

use super::{
    bzip2::Blocks,
    plan::Compression,
    record::{RecordFormat, TailScanner},
};
use crate::{data::files::Files, error::Error, proto::Piece};

/// Size of one read.
const READ_BYTES: u64 = 1 << 20;
/// Maximum concurrent reads. The reads overlap across small files and act as read-ahead in large
/// ones.
const MAX_CONCURRENT_READS: usize = 8;
/// Compressed bytes decompressed per step. The output can be a thousand times larger.
const DECOMPRESS_STEP_BYTES: usize = 64 << 10;

/// The queue items, produced for each piece in order.
pub(crate) enum ReadEvent {
    /// Start of the piece with this index.
    Open(usize),
    /// End of a compressed piece's own data. The following bytes belong to the next piece.
    End,
    /// More data, including bytes past the end of the piece that complete the last record. The
    /// buffers are batched because one message per page would cost more than the page.
    Bytes(Vec<Bytes>),
    /// All data of the piece has been sent.
    Close,
}

/// Capacity of the queue of [`ReadEvent`] items.
pub(crate) const QUEUE_CAPACITY: usize = 8;

/// Reads the input of one attempt.
pub(crate) struct Reader {
    pub(crate) world: World,
    pub(crate) files: Arc<dyn Files>,
    pub(crate) record_format: RecordFormat,
    pub(crate) pieces: Vec<Piece>,
    pub(crate) to: mpsc::Sender<Result<ReadEvent, Error>>,
    /// Bytes of the split read so far, for progress reports.
    pub(crate) read: Arc<AtomicU64>,
}

/// The consumer dropped the queue, so reading can stop.
struct ConsumerGone;

enum Stop {
    ConsumerGone,
    Failed(Error),
}

impl From<ConsumerGone> for Stop {
    fn from(_: ConsumerGone) -> Self {
        Self::ConsumerGone
    }
}

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

/// One planned read.
#[derive(Clone, Copy)]
struct Chunk {
    piece: usize,
    offset: u64,
    length: u64,
    first: bool,
    last: bool,
}

impl Reader {
    /// Reads all pieces. Errors are delivered through the queue.
    pub(crate) async fn run(self) {
        if let Err(Stop::Failed(error)) = self.read_all().await {
            let _ = self.to.send(Err(error)).await;
        }
    }

    async fn read_all(&self) -> Result<(), Stop> {
        let mut chunks = Vec::new();
        for (at, piece) in self.pieces.iter().enumerate() {
            let compressed = Compression::of(&piece.path);
            // An empty file is not a corrupt archive.
            if compressed == Compression::No || piece.length == 0 {
                chunks.extend(self.chunks(at, piece));
                continue;
            }
            self.read_plain(std::mem::take(&mut chunks)).await?;
            match compressed {
                Compression::Bzip2 => self.read_bzip2(at, piece).await?,
                _ => self.read_gzip(at, piece).await?,
            }
        }
        self.read_plain(chunks).await
    }

    fn chunks(&self, at: usize, piece: &Piece) -> impl Iterator<Item = Chunk> + use<> {
        let begin = self.record_format.read_start(piece.offset);
        let end = piece.offset + piece.length;
        let count = (end - begin).div_ceil(READ_BYTES).max(1);
        (0..count).map(move |number| {
            let offset = begin + number * READ_BYTES;
            let length = READ_BYTES.min(end - offset);
            Chunk { piece: at, offset, length, first: number == 0, last: number + 1 == count }
        })
    }

    async fn send(&self, feed: ReadEvent) -> Result<(), ConsumerGone> {
        self.to.send(Ok(feed)).await.map_err(|_| ConsumerGone)
    }

    async fn read_plain(&self, chunks: Vec<Chunk>) -> Result<(), Stop> {
        let reads = stream::iter(chunks).map(|chunk| async move {
            (chunk, self.read(&self.pieces[chunk.piece], chunk.offset, chunk.length).await)
        });
        let mut reads = reads.buffered(MAX_CONCURRENT_READS);
        while let Some((chunk, parts)) = reads.next().await {
            if chunk.first {
                self.send(ReadEvent::Open(chunk.piece)).await?;
            }
            let parts = parts?;
            let got: u64 = parts.iter().map(|part| part.len() as u64).sum();
            self.read.fetch_add(got, Ordering::Relaxed);
            self.send(ReadEvent::Bytes(parts)).await?;
            let piece = &self.pieces[chunk.piece];
            if got < chunk.length {
                return Err(Stop::Failed(Error::Input {
                    path: piece.path.clone(),
                    reason: format!(
                        "the file ends at byte {}; it was truncated while the job was running",
                        chunk.offset + got
                    ),
                }));
            }
            if chunk.last {
                if !piece.last {
                    self.read_tail(piece).await?;
                }
                self.send(ReadEvent::Close).await?;
            }
        }
        Ok(())
    }

    /// Reads past the end of a piece until its last record is complete.
    async fn read_tail(&self, piece: &Piece) -> Result<(), Stop> {
        let mut tail = TailScanner::new(&self.record_format);
        if matches!(self.record_format, RecordFormat::Fixed(_)) {
            return Ok(());
        }
        let mut offset = piece.offset + piece.length;
        let mut length = 4096;
        loop {
            let mut got = 0;
            for part in self.read(piece, offset, length).await? {
                got += part.len() as u64;
                let enough = tail.is_enough(&part);
                self.send(ReadEvent::Bytes(vec![part])).await?;
                if enough {
                    return Ok(());
                }
            }
            if got == 0 {
                return Ok(());
            }
            offset += got;
            length = (length * 4).min(READ_BYTES);
        }
    }

    async fn read(&self, piece: &Piece, offset: u64, length: u64) -> Result<Vec<Bytes>, Error> {
        if length == 0 {
            return Ok(Vec::new());
        }
        let failed =
            |error| Error::files(format!("reading {} at byte {offset}", piece.path), error);
        self.files.read(InodeNo(piece.ino), offset, length).await.map_err(failed)
    }

    async fn read_gzip(&self, at: usize, piece: &Piece) -> Result<(), Stop> {
        self.send(ReadEvent::Open(at)).await?;
        let mut decoder = MultiGzDecoder::new(Vec::new());
        let mut offset = 0;
        while offset < piece.length {
            let parts = self.read(piece, offset, READ_BYTES.min(piece.length - offset)).await?;
            let got: u64 = parts.iter().map(|part| part.len() as u64).sum();
            if got == 0 {
                break;
            }
            offset += got;
            for part in parts {
                self.read.fetch_add(part.len() as u64, Ordering::Relaxed);
                for begin in (0..part.len()).step_by(DECOMPRESS_STEP_BYTES) {
                    let slice = part.slice(begin..part.len().min(begin + DECOMPRESS_STEP_BYTES));
                    let (back, plain) = self.decompress(decoder, slice, piece).await?;
                    decoder = back;
                    self.send(ReadEvent::Bytes(vec![plain])).await?;
                }
            }
        }
        decoder.try_finish().map_err(|error| corrupt(piece, &error))?;
        let rest = std::mem::take(decoder.get_mut());
        self.send(ReadEvent::Bytes(vec![rest.into()])).await?;
        self.send(ReadEvent::Close).await?;
        Ok(())
    }

    /// Decompresses the bzip2 blocks that start in a piece, and further blocks until the last line
    /// is complete.
    async fn read_bzip2(&self, at: usize, piece: &Piece) -> Result<(), Stop> {
        self.send(ReadEvent::Open(at)).await?;
        let end = piece.offset + piece.length;
        let (mut blocks, mut offset) = (Blocks::new(piece.offset), piece.offset);
        let (mut is_first, mut overrun) = (true, None);
        loop {
            let parts = self.read(piece, offset, READ_BYTES).await?;
            if parts.iter().all(Bytes::is_empty) {
                blocks.finish().map_err(|error| corrupt(piece, &error))?;
                return Ok(self.send(ReadEvent::Close).await?);
            }
            if offset == 0 && !parts[0].starts_with(b"BZh") {
                let error = std::io::Error::other("not a bzip2 file");
                return Err(Stop::Failed(corrupt(piece, &error)));
            }
            for part in parts {
                let own = end.saturating_sub(offset).min(part.len() as u64);
                self.read.fetch_add(own, Ordering::Relaxed);
                offset += part.len() as u64;
                for block in blocks.feed(&part).map_err(|error| corrupt(piece, &error))? {
                    if block.at >= end && overrun.is_none() {
                        // A piece in which no block starts has no records, unless it is first in
                        // the file.
                        if is_first && piece.offset > 0 {
                            return Ok(self.send(ReadEvent::Close).await?);
                        }
                        self.send(ReadEvent::End).await?;
                        overrun = Some(TailScanner::new(&self.record_format));
                    }
                    is_first = false;
                    let unpacked = self.world.blocking(move || block.unpack()).await;
                    let plain = Bytes::from(unpacked.map_err(|error| corrupt(piece, &error))?);
                    let enough = overrun.as_mut().is_some_and(|tail| tail.is_enough(&plain));
                    self.send(ReadEvent::Bytes(vec![plain])).await?;
                    if enough {
                        return Ok(self.send(ReadEvent::Close).await?);
                    }
                }
            }
        }
    }

    async fn decompress(
        &self,
        mut decoder: MultiGzDecoder<Vec<u8>>,
        slice: Bytes,
        piece: &Piece,
    ) -> Result<(MultiGzDecoder<Vec<u8>>, Bytes), Error> {
        let work = move || {
            let written = decoder.write_all(&slice);
            let plain = std::mem::take(decoder.get_mut());
            written.map(|()| (decoder, Bytes::from(plain)))
        };
        self.world.blocking(work).await.map_err(|error| corrupt(piece, &error))
    }
}

fn corrupt(piece: &Piece, error: &std::io::Error) -> Error {
    Error::Input { path: piece.path.clone(), reason: format!("corrupt compressed data: {error}") }
}
