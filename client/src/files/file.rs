//! An open file.

use std::{
    fmt,
    io::{self, SeekFrom},
    sync::Arc,
};

use fs::{Handle, SetAttributes, SetTime};

use super::{
    metadata::Metadata,
    open_file::{OpenFile, OpenMode, require},
    pending::Pending,
    resolve::OrIo as _,
    session::Client,
};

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
///
/// It also has tokio's `AsyncRead`, `AsyncWrite` and `AsyncSeek`. As with tokio's own file, a write
/// through that trait ends in the background, and the next call reports its failure. So flush before
/// you drop the file or close the client.
pub struct File {
    pub(super) open: Arc<OpenFile>,
    pub(super) pending: Pending,
}

impl fmt::Debug for File {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("File")
            .field("ino", &self.open.inode.ino().0)
            .field("position", &self.open.position())
            .finish_non_exhaustive()
    }
}

impl File {
    pub(super) fn new(client: &Client, inode: Handle, mode: OpenMode) -> Self {
        Self { open: Arc::new(OpenFile::new(client, inode, mode)), pending: Pending::default() }
    }

    /// Waits for the write that `AsyncWrite` has begun.
    pub(super) async fn settled(&self) -> io::Result<&OpenFile> {
        self.pending.settle().await.map(|()| &*self.open)
    }

    /// Reads at the position and advances it. Returns fewer bytes only at the end of the file.
    pub async fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let open = self.settled().await?;
        open.read_at(buffer, open.position()).await.inspect(|length| open.advance(*length))
    }

    /// As [`Self::read`], and fails at the end of the file.
    pub async fn read_exact(&mut self, buffer: &mut [u8]) -> io::Result<()> {
        let length = self.read(buffer).await?;
        if length == buffer.len() { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
    }

    /// Appends the rest of the file to `buffer`, and returns its length.
    pub async fn read_to_end(&mut self, buffer: &mut Vec<u8>) -> io::Result<usize> {
        let open = self.settled().await?;
        require(open.mode.read)?;
        let rest = fs::path::read_range(open.fs(), open.inode.ino(), open.position(), u64::MAX);
        let mut rest = rest.await.or_io()?;
        let length = rest.len();
        open.advance(length);
        if buffer.is_empty() {
            *buffer = rest;
        } else {
            buffer.append(&mut rest);
        }
        Ok(length)
    }

    /// As [`Self::read`], at `offset` and without using the position.
    pub async fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.settled().await?.read_at(buffer, offset).await
    }

    /// Writes all of `data` at the position, or at the end in append mode, and advances the position.
    pub async fn write_all(&mut self, data: &[u8]) -> io::Result<()> {
        self.settled().await?.write_all(data).await
    }

    /// Writes all of `data` at `offset`, without using the position. Fails in append mode.
    pub async fn write_all_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        self.settled().await?.write_all_at(data, offset).await
    }

    /// Moves the position, and returns the new one.
    pub async fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let open = self.settled().await?;
        open.locate(to).await.inspect(|position| open.set_position(*position))
    }

    /// Truncates the file, or extends it with zeros. The position stays.
    pub async fn set_len(&self, size: u64) -> io::Result<()> {
        let open = self.settled().await?;
        require(open.mode.write)?;
        let change = SetAttributes {
            size: Some(size),
            mtime: Some(SetTime::Now),
            strip: !open.client.is_root(),
            ..SetAttributes::default()
        };
        open.inode.fs().setattr(open.inode.ino(), change).await.map(drop).or_io()
    }

    /// Makes the contents, the attributes and the name durable. Reports a failed earlier write-back.
    pub async fn sync_all(&self) -> io::Result<()> {
        let open = self.settled().await?;
        open.fs().fsync(open.inode.ino()).await.or_io()
    }

    /// The current attributes.
    pub async fn metadata(&self) -> io::Result<Metadata> {
        self.settled().await?.inode.current_attributes().await.map(Metadata).or_io()
    }
}
