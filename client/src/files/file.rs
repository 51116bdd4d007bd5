//! An open file.

use std::{
    fmt,
    io::{self, SeekFrom},
};

use bytes::Bytes;
use fs::{SetAttributes, SetTime};
use rustix::io::Errno;

use super::{
    metadata::Metadata,
    resolve::{Handle, OrIo as _},
    session::Client,
};

/// The most bytes in one read or write of the file system.
const MAX_IO_BYTES: usize = 1 << 20;

/// The largest position, as in Linux.
const MAX_POSITION: u64 = i64::MAX.unsigned_abs();

/// What a file was opened for.
#[derive(Clone, Copy)]
pub(super) struct OpenMode {
    pub(super) read: bool,
    pub(super) write: bool,
    pub(super) append: bool,
}

/// An open regular file, as [`std::fs::File`]. It stays usable after its removal, and is closed on drop.
///
/// Other clients see a write as soon as it has returned. It is durable after [`File::sync_all`].
///
/// ```no_run
/// # async fn example(client: client::Client) -> std::io::Result<()> {
/// let mut file = client.open_file("/data/table").await?;
/// file.seek(std::io::SeekFrom::End(-8)).await?;
/// let mut footer = [0; 8];
/// file.read_exact(&mut footer).await
/// # }
/// ```
pub struct File {
    client: Client,
    inode: Handle,
    mode: OpenMode,
    position: u64,
}

impl fmt::Debug for File {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("File")
            .field("ino", &self.inode.ino.0)
            .field("position", &self.position)
            .finish_non_exhaustive()
    }
}

fn require(is_allowed: bool) -> io::Result<()> {
    if is_allowed { Ok(()) } else { Err(Errno::BADF.into()) }
}

impl File {
    pub(super) fn new(client: &Client, inode: Handle, mode: OpenMode) -> Self {
        Self { client: client.clone(), inode, mode, position: 0 }
    }

    /// Reads at the position and advances it. Returns fewer bytes only at the end of the file.
    pub async fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.read_at(buffer, self.position).await?;
        self.position += length as u64;
        Ok(length)
    }

    /// As [`Self::read`], and fails at the end of the file.
    pub async fn read_exact(&mut self, buffer: &mut [u8]) -> io::Result<()> {
        let length = self.read(buffer).await?;
        if length == buffer.len() { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
    }

    /// Appends the rest of the file to `buffer`, and returns its length.
    pub async fn read_to_end(&mut self, buffer: &mut Vec<u8>) -> io::Result<usize> {
        require(self.mode.read)?;
        let rest = fs::path::read_range(self.client.fs(), self.inode.ino, self.position, u64::MAX);
        let mut rest = rest.await.or_io()?;
        let length = rest.len();
        self.position += length as u64;
        if buffer.is_empty() {
            *buffer = rest;
        } else {
            buffer.append(&mut rest);
        }
        Ok(length)
    }

    /// As [`Self::read`], at `offset` and without using the position.
    pub async fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        require(self.mode.read)?;
        if offset > MAX_POSITION {
            return Err(Errno::INVAL.into());
        }
        let mut filled = 0;
        while filled < buffer.len() {
            let end = buffer.len().min(filled + MAX_IO_BYTES);
            let read = self.client.fs().read(
                self.inode.ino,
                offset + filled as u64,
                (end - filled) as u64,
            );
            for piece in read.await.or_io()? {
                buffer[filled..filled + piece.len()].copy_from_slice(&piece);
                filled += piece.len();
            }
            if filled < end {
                break;
            }
        }
        Ok(filled)
    }

    /// Writes all of `data` at the position, or at the end in append mode, and advances the position.
    pub async fn write_all(&mut self, data: &[u8]) -> io::Result<()> {
        if !self.mode.append {
            self.write_all_at(data, self.position).await?;
        } else if !data.is_empty() {
            self.remove_privileges().await?;
            let append = self.client.fs().append(self.inode.ino, Bytes::copy_from_slice(data));
            self.position = append.await.or_io()?;
        }
        self.position += data.len() as u64;
        Ok(())
    }

    /// Writes all of `data` at `offset`, without using the position. Fails in append mode.
    pub async fn write_all_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        require(self.mode.write && !self.mode.append)?;
        if offset > MAX_POSITION {
            return Err(Errno::INVAL.into());
        }
        if !data.is_empty() {
            self.remove_privileges().await?;
        }
        let mut offset = offset;
        for piece in data.chunks(MAX_IO_BYTES) {
            self.client
                .fs()
                .write(self.inode.ino, offset, Bytes::copy_from_slice(piece))
                .await
                .or_io()?;
            offset += piece.len() as u64;
        }
        Ok(())
    }

    /// A changed program loses its capabilities, and its setuid and setgid bits unless user 0 writes.
    async fn remove_privileges(&self) -> io::Result<()> {
        self.client
            .fs()
            .kill_privileges(self.inode.ino, !self.client.is_root())
            .await
            .map(drop)
            .or_io()
    }

    /// Moves the position, and returns the new one.
    pub async fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let position = match to {
            SeekFrom::Start(position) => Some(position),
            SeekFrom::Current(distance) => self.position.checked_add_signed(distance),
            SeekFrom::End(distance) => self.metadata().await?.len().checked_add_signed(distance),
        };
        self.position =
            position.filter(|position| *position <= MAX_POSITION).ok_or(Errno::INVAL)?;
        Ok(self.position)
    }

    /// Truncates the file, or extends it with zeros. The position stays.
    pub async fn set_len(&self, size: u64) -> io::Result<()> {
        require(self.mode.write)?;
        let change = SetAttributes {
            size: Some(size),
            mtime: Some(SetTime::Now),
            strip: !self.client.is_root(),
            ..SetAttributes::default()
        };
        self.client.fs().setattr(self.inode.ino, change).await.map(drop).or_io()
    }

    /// Makes the contents, the attributes and the name durable. Reports a failed earlier write-back.
    pub async fn sync_all(&self) -> io::Result<()> {
        self.client.fs().fsync(self.inode.ino).await.or_io()
    }

    /// The current attributes.
    pub async fn metadata(&self) -> io::Result<Metadata> {
        self.inode.attributes().await.map(Metadata)
    }
}
