//! The checkpoint files of one group: the current one, one being written, and one being received.
//!
//! A file has a header (version, owner, position, configuration, payload size and digest) and a
//! payload, which is streamed and never fully in memory. A file becomes current by a rename after a
//! sync, so the current checkpoint is always complete. A partly received file survives a restart so
//! that the transfer can resume; its digest is verified after the last chunk.

use std::{
    io::{self, Read, Write},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use crc_fast::{CrcAlgorithm, Digest};
use parking_lot::Mutex;
use raft::{Checkpoint, Chunk, Configuration, Index, Position, Term, codec};
use world::{Disk, File, OpenMode, make_durable};

use crate::{
    bug::Bug,
    config::GroupId,
    error::{Error, REBUILD_HINT},
    storage::log::{Owner, check_version, seal_header, u64_at},
};

const MAGIC: &[u8; 8] = b"PLMRCKPT";
/// The space reserved for the header. The payload follows it.
const HEADER_SIZE: usize = 1024;
/// The size of the header's fields before the configuration.
const FIXED_HEADER_SIZE: usize = 84;
/// The buffer size for reading and writing payloads.
const BUFFER_SIZE: usize = 256 << 10;

/// The checkpoint files of a group. Clones share them. An older checkpoint never replaces a newer
/// one.
#[derive(Clone)]
pub(crate) struct CheckpointStore(Arc<Inner>);

struct Inner {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    owner: Owner,
    group: GroupId,
    current: Mutex<Option<OpenCheckpoint>>,
    /// The previous checkpoint, which the node may still read until it learns of the newer one.
    previous: Mutex<Option<OpenCheckpoint>>,
    incoming: Mutex<Option<Incoming>>,
    /// Set when the group stops. Another host may own the files after that.
    closed: AtomicBool,
}

/// A complete checkpoint and its open file.
#[derive(Clone)]
struct OpenCheckpoint {
    checkpoint: Checkpoint,
    file: Arc<dyn File>,
}

/// The checkpoint that is being received.
struct Incoming {
    checkpoint: Checkpoint,
    file: Arc<dyn File>,
}

impl CheckpointStore {
    pub(crate) fn new(disk: &Arc<dyn Disk>, dir: &Path, owner: Owner, group: GroupId) -> Self {
        Self(Arc::new(Inner {
            disk: disk.clone(),
            dir: dir.to_owned(),
            owner,
            group,
            current: Mutex::default(),
            previous: Mutex::default(),
            incoming: Mutex::default(),
            closed: AtomicBool::new(false),
        }))
    }

    pub(crate) fn path(&self, kind: &str) -> PathBuf {
        self.0.dir.join(format!("group-{}-{kind}", self.0.group))
    }

    /// Opens the current checkpoint, if any, and verifies its digest.
    ///
    /// # Errors
    /// [`Error::Damaged`] if it is corrupt, and [`Error::Refused`] if its version is unsupported.
    pub(crate) fn find(&self) -> Result<Option<Checkpoint>, Error> {
        let path = self.path("checkpoint");
        if !self.0.disk.exists(&path) {
            return Ok(None);
        }
        let failed = |error: io::Error| Error::file(&path, &error);
        let file = self.0.disk.open(&path, OpenMode::Read).map_err(failed)?;
        let checkpoint = self.header(&path, file.as_ref())?;
        if !verify(file.as_ref(), &checkpoint).map_err(failed)? {
            return Err(Error::damaged(&path, format!("checksum mismatch; {REBUILD_HINT}")));
        }
        *self.0.current.lock() = Some(OpenCheckpoint { checkpoint: checkpoint.clone(), file });
        Ok(Some(checkpoint))
    }

    /// Opens a partly received checkpoint, if any, and returns it with the number of bytes
    /// received.
    pub(crate) fn find_incoming(&self) -> Option<(Checkpoint, u64)> {
        let path = self.path("incoming");
        let file = self.0.disk.open(&path, OpenMode::Write).ok()?;
        if !Bug::TrustCachedChunks.is_enabled() {
            make_durable(&*file).ok()?;
        }
        let checkpoint = self.header(&path, file.as_ref()).ok()?;
        let received = file.size().ok()?.checked_sub(HEADER_SIZE as u64)?;
        if received > checkpoint.size {
            return None;
        }
        *self.0.incoming.lock() = Some(Incoming { checkpoint: checkpoint.clone(), file });
        Some((checkpoint, received))
    }

    /// Writes the checkpoint at `last` with `encode`, and makes it current unless a newer one is.
    pub(crate) fn create(
        &self,
        last: Position,
        configuration: Arc<Configuration>,
        encode: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> Result<Checkpoint, Error> {
        let path = self.path("making");
        let write = || {
            // Use a new inode: a previous host may still be writing to the old file.
            if self.0.disk.exists(&path) {
                self.0.disk.remove(&path)?;
            }
            let file = self.0.disk.open(&path, OpenMode::Create)?;
            file.set_size(0)?;
            let mut out = Writer::new(file.clone());
            encode(&mut out)?;
            let (size, digest) = out.finish()?;
            let checkpoint = Checkpoint { last, configuration, size, digest };
            file.write_all_at(&self.encode_header(&checkpoint), 0)?;
            if !Bug::CheckpointUnsynced.is_enabled() {
                file.sync()?;
            }
            Ok((checkpoint, file))
        };
        let (checkpoint, file) = write().map_err(|error| Error::file(&path, &error))?;
        self.make_current(&path, checkpoint.clone(), file)?;
        Ok(checkpoint)
    }

    /// Prevents any further checkpoint from becoming current.
    pub(crate) fn close(&self) {
        let _current = self.0.current.lock();
        self.0.closed.store(true, Ordering::Relaxed);
    }

    /// Makes the file at `path` the current checkpoint, unless a newer one is current.
    fn make_current(
        &self,
        path: &Path,
        checkpoint: Checkpoint,
        file: Arc<dyn File>,
    ) -> Result<(), Error> {
        let mut current = self.0.current.lock();
        if self.0.closed.load(Ordering::Relaxed) {
            return Ok(());
        }
        if current.as_ref().is_some_and(|c| c.checkpoint.last.index >= checkpoint.last.index) {
            return Ok(());
        }
        let target = self.path("checkpoint");
        let renamed = self.0.disk.rename(path, &target);
        let synced = renamed.and_then(|()| self.0.disk.sync_dir(&self.0.dir));
        synced.map_err(|error| Error::file(&target, &error))?;
        *self.0.previous.lock() = current.replace(OpenCheckpoint { checkpoint, file });
        Ok(())
    }

    /// Writes and syncs received chunks. Returns false if the checkpoint is now complete and its
    /// digest does not match.
    pub(crate) fn receive(&self, chunks: &[Chunk]) -> Result<bool, Error> {
        let path = self.path("incoming");
        let mut incoming = self.0.incoming.lock();
        self.write_chunks(&path, &mut incoming, chunks).map_err(|error| Error::file(&path, &error))
    }

    fn write_chunks(
        &self,
        path: &Path,
        incoming: &mut Option<Incoming>,
        chunks: &[Chunk],
    ) -> io::Result<bool> {
        let mut complete = false;
        for chunk in chunks {
            if chunk.offset == 0 {
                let file = self.0.disk.open(path, OpenMode::Create)?;
                file.set_size(0)?;
                file.write_all_at(&self.encode_header(&chunk.checkpoint), 0)?;
                *incoming = Some(Incoming { checkpoint: chunk.checkpoint.clone(), file });
            }
            let Some(Incoming { file, .. }) =
                incoming.as_ref().filter(|incoming| incoming.checkpoint == chunk.checkpoint)
            else {
                return Err(io::Error::other("a checkpoint chunk does not continue any transfer"));
            };
            file.write_all_at(&chunk.data, HEADER_SIZE as u64 + chunk.offset)?;
            complete = chunk.offset + chunk.data.len() as u64 == chunk.checkpoint.size;
        }
        let Some(Incoming { file, checkpoint }) = incoming.as_ref() else { return Ok(true) };
        file.sync()?;
        if chunks.iter().any(|chunk| chunk.offset == 0) {
            self.0.disk.sync_dir(&self.0.dir)?;
        }
        Ok(!complete || verify(file.as_ref(), checkpoint)?)
    }

    /// Makes the received checkpoint current.
    pub(crate) fn install(&self, checkpoint: &Checkpoint) -> Result<(), Error> {
        let path = self.path("incoming");
        let incoming = self.0.incoming.lock().take();
        match incoming.filter(|incoming| incoming.checkpoint == *checkpoint) {
            Some(incoming) => self.make_current(&path, incoming.checkpoint, incoming.file),
            None => Err(Error::damaged(&path, "it is not the checkpoint that was received")),
        }
    }

    /// Reads a chunk of the current or the previous checkpoint. Returns `None` for any other.
    pub(crate) fn read_chunk(
        &self,
        checkpoint: &Checkpoint,
        offset: u64,
        limit: u64,
    ) -> Result<Option<Chunk>, Error> {
        let both = [self.0.current.lock().clone(), self.0.previous.lock().clone()];
        let mut both = both.into_iter().flatten();
        let Some(current) = both.find(|current| current.checkpoint == *checkpoint) else {
            return Ok(None);
        };
        let limit = limit.min(checkpoint.size.saturating_sub(offset));
        let mut data = vec![0; usize::try_from(limit).unwrap_or(0)];
        let read = current.file.read_exact_at(&mut data, HEADER_SIZE as u64 + offset);
        read.map_err(|error| Error::file(&self.path("checkpoint"), &error))?;
        Ok(Some(Chunk { checkpoint: checkpoint.clone(), offset, data: data.into() }))
    }

    /// Returns a reader for the current checkpoint's payload.
    pub(crate) fn read(&self) -> Option<Reader> {
        let current = self.0.current.lock().clone()?;
        Some(Reader::new(current.file, current.checkpoint.size))
    }

    /// Renames an unusable checkpoint so that it is no longer found.
    pub(crate) fn quarantine(&self) -> Result<(), Error> {
        let path = self.path("checkpoint");
        if !self.0.disk.exists(&path) {
            return Ok(());
        }
        let aside = self.path("damaged");
        // Otherwise a replacement with the same index would be rejected as not newer.
        (*self.0.current.lock(), *self.0.previous.lock()) = (None, None);
        self.0.disk.rename(&path, &aside).map_err(|error| Error::file(&path, &error))
    }

    fn encode_header(&self, checkpoint: &Checkpoint) -> BytesMut {
        let mut out = BytesMut::with_capacity(HEADER_SIZE);
        out.put_slice(MAGIC);
        out.put_u64_le(0);
        out.put_u128_le(self.0.owner.cluster.0);
        out.put_u64_le(self.0.group.0);
        out.put_u64_le(checkpoint.last.index.0);
        out.put_u64_le(checkpoint.last.term.0);
        out.put_u64_le(checkpoint.size);
        out.put_u64_le(checkpoint.digest);
        out.put_u64_le(self.0.owner.node.0);
        out.put_u32_le(0);
        codec::encode_configuration(&checkpoint.configuration, &mut out);
        let configuration = (out.len() - FIXED_HEADER_SIZE) as u32;
        out[FIXED_HEADER_SIZE - 4..FIXED_HEADER_SIZE].copy_from_slice(&configuration.to_le_bytes());
        out.resize(HEADER_SIZE, 0);
        seal_header(&mut out, self.0.owner.versions.newest);
        out
    }

    fn header(&self, path: &Path, file: &dyn File) -> Result<Checkpoint, Error> {
        let mut bytes = vec![0; HEADER_SIZE];
        file.read_exact_at(&mut bytes, 0)
            .map_err(|error| Error::damaged(path, format!("no header: {error}")))?;
        if &bytes[..8] != MAGIC {
            return Err(Error::damaged(path, "it is not a checkpoint"));
        }
        check_version(path, &bytes, self.0.owner.versions)?;
        self.decode_header(&bytes).map_err(|reason| Error::damaged(path, reason))
    }

    fn decode_header(&self, bytes: &[u8]) -> Result<Checkpoint, String> {
        let word = |at: usize| u64_at(bytes, at);
        let cluster = u128::from(word(16)) | u128::from(word(24)) << 64;
        let owner = self.0.owner;
        if (cluster, word(32), word(72)) != (owner.cluster.0, self.0.group.0, owner.node.0) {
            return Err("it belongs to another cluster, group or node: check the directory".into());
        }
        let length = (word(FIXED_HEADER_SIZE - 4) as u32) as usize;
        let encoded = bytes
            .get(FIXED_HEADER_SIZE..FIXED_HEADER_SIZE + length)
            .ok_or("its header is truncated")?;
        let mut encoded = Bytes::copy_from_slice(encoded);
        let configuration =
            codec::decode_configuration(&mut encoded).map_err(|error| error.to_string())?;
        let checkpoint = Checkpoint {
            last: Position { index: Index(word(40)), term: Term(word(48)) },
            configuration: Arc::new(configuration),
            size: word(56),
            digest: word(64),
        };
        Ok(checkpoint)
    }
}

fn digest() -> Digest {
    Digest::new(CrcAlgorithm::Crc64Nvme)
}

/// Returns whether the file's payload has the checkpoint's size and digest.
fn verify(file: &dyn File, checkpoint: &Checkpoint) -> io::Result<bool> {
    if file.size()? != HEADER_SIZE as u64 + checkpoint.size {
        return Ok(false);
    }
    let mut digest = digest();
    let mut buffer = vec![0; BUFFER_SIZE];
    let mut at = 0;
    while at < checkpoint.size {
        let length = (checkpoint.size - at).min(BUFFER_SIZE as u64) as usize;
        file.read_exact_at(&mut buffer[..length], HEADER_SIZE as u64 + at)?;
        digest.update(&buffer[..length]);
        at += length as u64;
    }
    Ok(digest.finalize() == checkpoint.digest)
}

/// A buffered writer for a payload, which also computes its size and digest.
struct Writer {
    file: Arc<dyn File>,
    buffer: Vec<u8>,
    size: u64,
    digest: Digest,
}

impl Writer {
    fn new(file: Arc<dyn File>) -> Self {
        Self { file, buffer: Vec::with_capacity(BUFFER_SIZE), size: 0, digest: digest() }
    }

    fn finish(mut self) -> io::Result<(u64, u64)> {
        self.flush()?;
        Ok((self.size, self.digest.finalize()))
    }
}

impl Write for Writer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.buffer.len() == BUFFER_SIZE {
            self.flush()?;
        }
        let length = bytes.len().min(BUFFER_SIZE - self.buffer.len());
        self.buffer.extend_from_slice(&bytes[..length]);
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.write_all_at(&self.buffer, HEADER_SIZE as u64 + self.size)?;
        self.digest.update(&self.buffer);
        self.size += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }
}

/// A buffered reader for a payload.
pub(crate) struct Reader {
    file: Arc<dyn File>,
    at: u64,
    size: u64,
    buffer: Bytes,
}

impl Reader {
    fn new(file: Arc<dyn File>, size: u64) -> Self {
        Self { file, at: 0, size, buffer: Bytes::new() }
    }
}

impl Read for Reader {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.buffer.is_empty() {
            let mut buffer = vec![0; (self.size - self.at).min(BUFFER_SIZE as u64) as usize];
            self.file.read_exact_at(&mut buffer, HEADER_SIZE as u64 + self.at)?;
            self.at += buffer.len() as u64;
            self.buffer = buffer.into();
        }
        let length = out.len().min(self.buffer.len());
        self.buffer.split_to(length).copy_to_slice(&mut out[..length]);
        Ok(length)
    }
}

#[cfg(test)]
mod tests;
