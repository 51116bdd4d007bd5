//! The reads and writes of an open file, which a [`super::File`] shares with its background tasks.

use std::{
    io::{self, SeekFrom},
    sync::{
        OnceLock,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use fs::{Fs, Handle, LockOwner};
use rustix::io::Errno;
use tokio::sync::Mutex;

use super::{resolve::OrIo as _, session::Client};

/// The most bytes in one read or write of the file system.
pub(super) const MAX_IO_BYTES: usize = 1 << 20;

/// The largest position, as in Linux.
const MAX_POSITION: u64 = i64::MAX.unsigned_abs();

/// What a file was opened for.
#[derive(Clone, Copy)]
pub(super) struct OpenMode {
    pub(super) read: bool,
    pub(super) write: bool,
    pub(super) append: bool,
}

/// What an open file keeps for its lock.
#[derive(Default)]
pub(super) struct LockState {
    /// Set by the first request.
    pub(super) owner: OnceLock<LockOwner>,
    /// Held during a request, so that an abandoned one ends before the next.
    pub(super) turn: Mutex<()>,
}

pub(super) struct OpenFile {
    pub(super) inode: Handle,
    /// Keeps the session, and so is dropped after `inode`.
    pub(super) client: Client,
    pub(super) mode: OpenMode,
    position: AtomicU64,
    pub(super) lock: LockState,
}

pub(super) fn require(is_allowed: bool) -> io::Result<()> {
    if is_allowed { Ok(()) } else { Err(Errno::BADF.into()) }
}

impl OpenFile {
    pub(super) fn new(client: &Client, inode: Handle, mode: OpenMode) -> Self {
        let (position, lock) = (AtomicU64::new(0), LockState::default());
        Self { inode, client: client.clone(), mode, position, lock }
    }

    pub(super) fn fs(&self) -> &Fs {
        &self.inode.fs
    }

    pub(super) fn position(&self) -> u64 {
        self.position.load(Ordering::SeqCst)
    }

    pub(super) fn set_position(&self, position: u64) {
        self.position.store(position, Ordering::SeqCst);
    }

    pub(super) fn advance(&self, bytes: usize) {
        self.position.fetch_add(bytes as u64, Ordering::SeqCst);
    }

    /// The position that `to` names.
    pub(super) async fn locate(&self, to: SeekFrom) -> io::Result<u64> {
        let position = match to {
            SeekFrom::Start(position) => Some(position),
            SeekFrom::Current(distance) => self.position().checked_add_signed(distance),
            SeekFrom::End(distance) => {
                self.inode.current_attributes().await.or_io()?.size.checked_add_signed(distance)
            }
        };
        Ok(position.filter(|position| *position <= MAX_POSITION).ok_or(Errno::INVAL)?)
    }

    pub(super) async fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        require(self.mode.read)?;
        if offset > MAX_POSITION {
            return Err(Errno::INVAL.into());
        }
        let mut filled = 0;
        while filled < buffer.len() {
            let end = buffer.len().min(filled + MAX_IO_BYTES);
            let read =
                self.fs().read(self.inode.ino(), offset + filled as u64, (end - filled) as u64);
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

    pub(super) async fn write_all(&self, data: &[u8]) -> io::Result<()> {
        if !self.mode.append {
            self.write_all_at(data, self.position()).await?;
        } else if !data.is_empty() {
            self.remove_privileges().await?;
            let data = Bytes::copy_from_slice(data);
            self.set_position(self.inode.fs().append(self.inode.ino(), data).await.or_io()?);
        }
        self.advance(data.len());
        Ok(())
    }

    pub(super) async fn write_all_at(&self, data: &[u8], mut offset: u64) -> io::Result<()> {
        require(self.mode.write && !self.mode.append)?;
        if offset > MAX_POSITION {
            return Err(Errno::INVAL.into());
        }
        if !data.is_empty() {
            self.remove_privileges().await?;
        }
        for piece in data.chunks(MAX_IO_BYTES) {
            self.inode
                .fs()
                .write(self.inode.ino(), offset, Bytes::copy_from_slice(piece))
                .await
                .or_io()?;
            offset += piece.len() as u64;
        }
        Ok(())
    }

    /// A changed program loses its capabilities, and its setuid and setgid bits unless user 0 writes.
    async fn remove_privileges(&self) -> io::Result<()> {
        self.fs().kill_privileges(self.inode.ino(), !self.client.is_root()).await.map(drop).or_io()
    }
}
