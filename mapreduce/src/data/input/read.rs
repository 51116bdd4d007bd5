//! Reads the pieces of a split into a bounded queue, with concurrent read-ahead. Compressed and
//! UTF-16 files are decoded on a blocking thread.

use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, stream};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use world::World;

use super::{
    bzip2::Blocks,
    checksums::Recorder,
    decode::{self, Decoded},
    detect::Content,
    options::{ReadOptions, is_whole_file},
    record::{HEAD_BYTES, RecordFormat, RecordParser, TailScanner},
    version::{Read, read_checked, read_exact, total_length},
};
use crate::{
    data::files::Files,
    error::Error,
    proto::{Piece, RangeRead},
};

/// Size of one read.
const READ_BYTES: u64 = 1 << 20;
/// Maximum concurrent reads. The reads overlap across small files and act as read-ahead in large
/// ones.
const MAX_CONCURRENT_READS: usize = 8;
/// Decoded bytes per queue item.
const DECODED_BYTES: usize = 256 << 10;
/// The range of a whole decoded file.
const EVERYTHING: Range<u64> = 0..u64::MAX;

/// The queue items, produced for each piece in order.
pub(crate) enum ReadEvent {
    /// Start of the piece with this index, and the parser for its bytes.
    Open(usize, Box<RecordParser>),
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
    pub(crate) options: ReadOptions,
    pub(crate) pieces: Vec<Piece>,
    pub(crate) to: mpsc::Sender<Result<ReadEvent, Error>>,
    /// Bytes of the split read so far, for progress reports.
    pub(crate) read: Arc<AtomicU64>,
    pub(crate) recorder: Option<Mutex<Recorder>>,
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
    /// Number of further chunks in the piece.
    following: usize,
}

impl Reader {
    /// Reads all pieces, and returns what the recorder has seen. Errors are delivered through the queue.
    pub(crate) async fn run(self) -> Vec<RangeRead> {
        if let Err(Stop::Failed(error)) = self.read_all().await {
            let _ = self.to.send(Err(error)).await;
        }
        self.recorder.unwrap_or_default().into_inner().into_ranges()
    }

    /// The bytes of a read at `offset` for the piece `at`.
    fn record(&self, at: usize, offset: u64, read: Read) -> Vec<Bytes> {
        self.recorder.iter().for_each(|recorder| recorder.lock().add(at, offset, &read));
        read.parts
    }

    async fn read_all(&self) -> Result<(), Stop> {
        let mut chunks = Vec::new();
        for (at, piece) in self.pieces.iter().enumerate() {
            if self.options.is_bzip2_range(piece) {
                self.read_chunks(std::mem::take(&mut chunks)).await?;
                self.read_bzip2(at, piece).await?;
            } else if self.options.line_ranges && !self.is_plain(at).await? {
                self.read_chunks(std::mem::take(&mut chunks)).await?;
                self.read_decoded_range(at, piece).await?;
            } else {
                if piece.header_length > 0 {
                    self.read_chunks(std::mem::take(&mut chunks)).await?;
                    self.read_header(at, piece).await?;
                }
                chunks.extend(self.chunks(at, piece));
            }
        }
        self.read_chunks(chunks).await
    }

    /// Reads the header of a CSV file as if it were a piece before `piece`.
    async fn read_header(&self, at: usize, piece: &Piece) -> Result<(), Stop> {
        let header = Piece { offset: 0, length: piece.header_length, last: false, ..piece.clone() };
        let parts = self.record(at, 0, read_exact(&self.files, piece, 0, header.length).await?);
        self.send(ReadEvent::Open(at, Box::new(self.options.parser(&header)))).await?;
        self.send(ReadEvent::Bytes(parts)).await?;
        Ok(self.send(ReadEvent::Close).await?)
    }

    async fn is_plain(&self, at: usize) -> Result<bool, Error> {
        let head = self.read(at, 0, HEAD_BYTES as u64).await?;
        Ok(self.options.detect(&head, &self.pieces[at].path) == Content::Plain)
    }

    fn chunks(&self, at: usize, piece: &Piece) -> impl Iterator<Item = Chunk> + use<> {
        let begin = self.options.record_format.read_start(piece.offset);
        let end = piece.offset + piece.length;
        let count = (end - begin).div_ceil(READ_BYTES).max(1);
        (0..count).map(move |number| {
            let offset = begin + number * READ_BYTES;
            let length = READ_BYTES.min(end - offset);
            Chunk { piece: at, offset, length, following: (count - 1 - number) as usize }
        })
    }

    async fn send(&self, feed: ReadEvent) -> Result<(), ConsumerGone> {
        self.to.send(Ok(feed)).await.map_err(|_| ConsumerGone)
    }

    async fn open(&self, at: usize) -> Result<(), ConsumerGone> {
        self.send(ReadEvent::Open(at, Box::new(self.options.parser(&self.pieces[at])))).await
    }

    /// Reads the pieces that `chunks` cover. The first chunk of a file reveals its format, so
    /// detection needs no read of its own.
    async fn read_chunks(&self, chunks: Vec<Chunk>) -> Result<(), Stop> {
        let reads =
            stream::iter(chunks).map(|chunk| async move { (chunk, self.read_chunk(chunk).await) });
        let mut reads = reads.buffered(MAX_CONCURRENT_READS).map(|(chunk, read)| {
            (chunk, read.map(|read| self.record(chunk.piece, chunk.offset, read)))
        });
        while let Some((chunk, first)) = reads.next().await {
            let (piece, first) = (&self.pieces[chunk.piece], first?);
            let is_plain = piece.offset > 0
                || self.options.is_exact(piece)
                || self.options.detect(&first, &piece.path) == Content::Plain;
            let rest = reads.by_ref().take(chunk.following).map(|(_, parts)| parts);
            let mut data = stream::iter([Ok(first)]).chain(rest).inspect(|parts| {
                self.read.fetch_add(parts.as_deref().map_or(0, total_length), Ordering::Relaxed);
            });
            self.open(chunk.piece).await?;
            if is_plain {
                while let Some(parts) = data.next().await {
                    self.send(ReadEvent::Bytes(parts?)).await?;
                }
                if !piece.last && !self.options.is_exact(piece) {
                    self.read_tail(chunk.piece, piece).await?;
                }
            } else if is_whole_file(piece) {
                self.decode(piece, data, EVERYTHING).await?;
            } else {
                let reason = "the file is not plain text, but was split as such; submit the job \
                              again";
                return Err(Error::Input { path: piece.path.clone(), reason: reason.into() }.into());
            }
            self.send(ReadEvent::Close).await?;
        }
        Ok(())
    }

    async fn read_chunk(&self, chunk: Chunk) -> Result<Read, Error> {
        read_exact(&self.files, &self.pieces[chunk.piece], chunk.offset, chunk.length).await
    }

    /// Reads past the end of a piece until its last record is complete.
    async fn read_tail(&self, at: usize, piece: &Piece) -> Result<(), Stop> {
        let mut tail = TailScanner::new(&self.options.record_format, self.options.lone_cr(piece));
        if matches!(self.options.record_format, RecordFormat::Fixed(_)) {
            return Ok(());
        }
        let mut offset = piece.offset + piece.length;
        let mut length = 4096;
        loop {
            let mut got = 0;
            for part in self.read(at, offset, length).await? {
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

    async fn read(&self, at: usize, offset: u64, length: u64) -> Result<Vec<Bytes>, Error> {
        Ok(self.record(
            at,
            offset,
            read_checked(&self.files, &self.pieces[at], offset, length).await?,
        ))
    }

    /// Reads a piece that is a range of a decoded file. Decoding starts at the start of the file.
    async fn read_decoded_range(&self, at: usize, piece: &Piece) -> Result<(), Stop> {
        let data = stream::try_unfold(0, |offset| async move {
            let parts = self.read(at, offset, READ_BYTES).await?;
            let got = total_length(&parts);
            Ok((got > 0).then_some((parts, offset + got)))
        });
        self.open(at).await?;
        self.decode(piece, Box::pin(data), piece.offset..piece.offset + piece.length).await?;
        self.read.fetch_add(piece.length, Ordering::Relaxed);
        Ok(self.send(ReadEvent::Close).await?)
    }

    /// Decodes the file whose bytes are `data`, and sends the decoded bytes in `range`.
    ///
    /// The decoding thread uses queues of its own, which close when this future is dropped. The
    /// consumer's queue would stay open, and block the thread, if a map function hung.
    async fn decode(
        &self,
        piece: &Piece,
        mut data: impl Stream<Item = Result<Vec<Bytes>, Error>> + Unpin,
        range: Range<u64>,
    ) -> Result<(), Stop> {
        let (to_decoder, mut encoded) = mpsc::channel(1);
        let (from_decoder, mut decoded) = mpsc::channel(1);
        let (path, records) = (piece.path.clone(), self.options.record_format.clone());
        let decoding = self.world.blocking(move || {
            let parts = std::iter::from_fn(move || encoded.blocking_recv()).flatten();
            send_range(Decoded::open(parts, &path, &records)?, range, &from_decoder)
        });
        let feeding = async move {
            while let Some(parts) = data.next().await {
                // The decoder has failed or reached the end of the range.
                if to_decoder.send(parts?).await.is_err() {
                    break;
                }
            }
            Ok::<_, Stop>(())
        };
        let forwarding = async move {
            while let Some(bytes) = decoded.recv().await {
                self.send(ReadEvent::Bytes(vec![bytes])).await?;
            }
            Ok(())
        };
        // A read error takes precedence, because the decoder sees it as a truncated file.
        let ((), (), decoded) =
            tokio::try_join!(feeding, forwarding, async { Ok(decoding.await) })?;
        Ok(decoded?)
    }

    /// Decompresses the bzip2 blocks that start in a piece, and further blocks until the last line
    /// is complete.
    async fn read_bzip2(&self, at: usize, piece: &Piece) -> Result<(), Stop> {
        self.open(at).await?;
        let end = piece.offset + piece.length;
        let (mut blocks, mut offset) = (Blocks::new(piece.offset), piece.offset);
        let (mut is_first, mut overrun) = (true, None);
        loop {
            let parts = self.read(at, offset, READ_BYTES).await?;
            if parts.iter().all(Bytes::is_empty) {
                blocks.finish().map_err(|error| corrupt_bzip2(piece, &error))?;
                return Ok(self.send(ReadEvent::Close).await?);
            }
            if offset == 0 && !parts[0].starts_with(b"BZh") {
                let error = std::io::Error::other("not a bzip2 file");
                return Err(Stop::Failed(corrupt_bzip2(piece, &error)));
            }
            for part in parts {
                let own = end.saturating_sub(offset).min(part.len() as u64);
                self.read.fetch_add(own, Ordering::Relaxed);
                offset += part.len() as u64;
                for block in blocks.feed(&part).map_err(|error| corrupt_bzip2(piece, &error))? {
                    if block.at >= end && overrun.is_none() {
                        // A piece in which no block starts has no records, unless it is first in
                        // the file.
                        if is_first && piece.offset > 0 {
                            return Ok(self.send(ReadEvent::Close).await?);
                        }
                        self.send(ReadEvent::End).await?;
                        overrun = Some(TailScanner::new(
                            &self.options.record_format,
                            self.options.lone_cr(piece),
                        ));
                    }
                    is_first = false;
                    let unpacked = self.world.blocking(move || block.unpack()).await;
                    let plain =
                        Bytes::from(unpacked.map_err(|error| corrupt_bzip2(piece, &error))?);
                    let enough = overrun.as_mut().is_some_and(|tail| tail.is_enough(&plain));
                    self.send(ReadEvent::Bytes(vec![plain])).await?;
                    if enough {
                        return Ok(self.send(ReadEvent::Close).await?);
                    }
                }
            }
        }
    }
}

/// Sends the bytes of `file` that are in `range`, until the receiver is dropped.
fn send_range(mut file: Decoded, range: Range<u64>, to: &mpsc::Sender<Bytes>) -> Result<(), Error> {
    let mut offset = 0;
    while offset < range.end && !to.is_closed() {
        let boundary = if offset < range.start { range.start } else { range.end };
        let bytes = file.read((boundary - offset).min(DECODED_BYTES as u64) as usize)?;
        let is_in_range = offset >= range.start;
        offset += bytes.len() as u64;
        if bytes.is_empty() || (is_in_range && to.blocking_send(bytes.into()).is_err()) {
            break;
        }
    }
    Ok(())
}

fn corrupt_bzip2(piece: &Piece, error: &std::io::Error) -> Error {
    decode::corrupt(&piece.path, "bzip2", error)
}
