//! Records the version of an input file, and checks each read against it.
//!
//! A job does not hold its input open. So a file can change, and another file can get its inode
//! number. An append or a change of attributes leaves the version valid. So may an overwrite, which the
//! [checksums](super::checksums) of the maps then show.

use std::sync::Arc;

use bytes::Bytes;
use fs::{Attributes, InodeNo};
use futures_util::future::try_join_all;

use super::{
    find::FoundFile,
    links::{Mounts, follow},
};
use crate::{
    data::files::Files,
    error::Error,
    proto::{FileVersion, InodeVersion, Piece},
};

/// The length of one sample. The samples are part of the protocol.
const SAMPLE_BYTES: u64 = 4096;

/// Why the recorded version of a file cannot be read.
enum Failure {
    Removed,
    Truncated,
    Rewritten,
    Files(fs::Error),
}

impl From<fs::Error> for Failure {
    fn from(error: fs::Error) -> Self {
        match error {
            fs::Error::Stale | fs::Error::NotFound => Self::Removed,
            error => Self::Files(error),
        }
    }
}

impl Failure {
    fn into_error(self, path: &str) -> Error {
        let change = match self {
            Self::Removed => "removed or replaced",
            Self::Truncated => "truncated",
            Self::Rewritten => "rewritten",
            Self::Files(error) => return Error::files(format!("reading {path}"), error),
        };
        let reason = format!(
            "the file was {change} while the job was running; run the job again, on a snapshot or \
             a copy if the file keeps changing"
        );
        Error::Input { path: path.to_owned(), reason }
    }
}

/// A file whose generation is known, and whose samples are not yet.
pub(crate) struct IdentifiedFile {
    ino: InodeNo,
    path: String,
    version: FileVersion,
}

impl IdentifiedFile {
    pub(crate) async fn new(
        files: &Arc<dyn Files>,
        mounts: &Mounts,
        FoundFile { ino, size, path }: FoundFile,
    ) -> Result<Self, Error> {
        let mut version = FileVersion { size, samples: None, inode: None };
        let now = check_inode(files, ino, &version).await;
        if let Some(now) = now.map_err(|failure| failure.into_error(&path))? {
            // The number may have been reused before its generation was read.
            if follow(files.as_ref(), mounts, &path).await?.is_none_or(|found| found.ino != ino) {
                return Err(Failure::Removed.into_error(&path));
            }
            version.inode = Some(inode_version(&now));
        }
        Ok(Self { ino, path, version })
    }

    pub(crate) async fn sample(self, files: &Arc<dyn Files>) -> Result<InputFile, Error> {
        let Self { ino, path, mut version } = self;
        let failed = |failure: Failure| failure.into_error(&path);
        // If the file was rewritten since it was found, its old size would cut a record in two.
        if let Some(now) = check_inode(files, ino, &version).await.map_err(failed)? {
            version.size = now.size;
            version.inode = Some(inode_version(&now));
        }
        let is_immutable = version.inode.is_some() && ino.is_in_snapshots();
        if !is_immutable {
            version.samples =
                Some(checksum_samples(files, ino, version.size).await.map_err(failed)?);
        }
        Ok(InputFile { ino, path, version })
    }
}

/// One version of a file. Its inode number is available only in a [`Piece`], with that version.
#[derive(Debug)]
pub(crate) struct InputFile {
    ino: InodeNo,
    pub(crate) path: String,
    version: FileVersion,
}

impl InputFile {
    #[cfg(test)]
    pub(super) fn fake(ino: InodeNo, size: u64) -> Self {
        let version = FileVersion { size, ..FileVersion::default() };
        Self { ino, path: format!("/{}", ino.0), version }
    }

    pub(crate) const fn size(&self) -> u64 {
        self.version.size
    }

    pub(crate) fn piece(&self, offset: u64, length: u64) -> Piece {
        let last = offset + length == self.size();
        let path = self.path.clone();
        let version = Some(self.version);
        Piece {
            ino: self.ino.0,
            offset,
            length,
            last,
            path,
            version,
            keeps_cr: true,
            ..Piece::default()
        }
    }

    pub(crate) fn whole(&self) -> Piece {
        self.piece(0, self.size())
    }
}

/// The result of a read.
pub(crate) struct Read {
    pub(crate) parts: Vec<Bytes>,
    /// See [`may_have_changed`].
    pub(super) may_have_changed: bool,
}

/// Reads up to `length` bytes from the file of `piece`. Fails if the file is known to have changed.
pub(crate) async fn read_checked(
    files: &Arc<dyn Files>,
    piece: &Piece,
    offset: u64,
    length: u64,
) -> Result<Read, Error> {
    if length == 0 {
        return Ok(Read { parts: Vec::new(), may_have_changed: false });
    }
    let parts = files.read(InodeNo(piece.ino), offset, length).await;
    // The check comes last, so that it covers a change during the read, and explains a failed read.
    let may_have_changed = may_have_changed(files, piece).await?;
    let failed = |error| Error::files(format!("reading {} at byte {offset}", piece.path), error);
    Ok(Read { parts: parts.map_err(failed)?, may_have_changed })
}

/// Whether the file of `piece` lacks the planned change time. Fails if its samples show a change.
pub(super) async fn may_have_changed(files: &Arc<dyn Files>, piece: &Piece) -> Result<bool, Error> {
    let Some(version) = &piece.version else { return Ok(false) };
    check(files, InodeNo(piece.ino), version)
        .await
        .map_err(|failure| failure.into_error(&piece.path))
}

pub(super) fn rewritten(piece: &Piece) -> Error {
    Failure::Rewritten.into_error(&piece.path)
}

/// As [`read_checked`], for a range within the planned size of the file.
pub(crate) async fn read_exact(
    files: &Arc<dyn Files>,
    piece: &Piece,
    offset: u64,
    length: u64,
) -> Result<Read, Error> {
    let read = read_checked(files, piece, offset, length).await?;
    if total_length(&read.parts) < length {
        return Err(Failure::Truncated.into_error(&piece.path));
    }
    Ok(read)
}

pub(super) fn total_length(parts: &[Bytes]) -> u64 {
    parts.iter().map(|part| part.len() as u64).sum()
}

async fn check(
    files: &Arc<dyn Files>,
    ino: InodeNo,
    version: &FileVersion,
) -> Result<bool, Failure> {
    let now = check_inode(files, ino, version).await?;
    let is_untouched = now.is_some_and(|now| version.inode == Some(inode_version(&now)));
    if !is_untouched
        && let Some(samples) = version.samples
        && samples != checksum_samples(files, ino, version.size).await?
    {
        return Err(Failure::Rewritten);
    }
    Ok(!is_untouched)
}

/// Returns the current attributes if they fit `version`, or `None` if `files` is no volume.
async fn check_inode(
    files: &Arc<dyn Files>,
    ino: InodeNo,
    version: &FileVersion,
) -> Result<Option<Attributes>, Failure> {
    let Some(fs) = files.clone().volume() else { return Ok(None) };
    let now = fs.getattr(ino).await?.attributes;
    if now.nlink == 0 || version.inode.is_some_and(|inode| inode.generation != now.generation) {
        return Err(Failure::Removed);
    }
    if now.size < version.size { Err(Failure::Truncated) } else { Ok(Some(now)) }
}

const fn inode_version(file: &Attributes) -> InodeVersion {
    InodeVersion {
        generation: file.generation,
        ctime_seconds: file.ctime.seconds,
        ctime_nanos: file.ctime.nanos,
    }
}

/// The checksum of the start, the middle and the end of the first `size` bytes of a file.
async fn checksum_samples(files: &Arc<dyn Files>, ino: InodeNo, size: u64) -> Result<u32, Failure> {
    let (offsets, length) = match size {
        0 => (Vec::new(), 0),
        _ if size <= 3 * SAMPLE_BYTES => (vec![0], size),
        _ => (vec![0, (size - SAMPLE_BYTES) / 2, size - SAMPLE_BYTES], SAMPLE_BYTES),
    };
    let samples = try_join_all(offsets.into_iter().map(|at| files.read(ino, at, length))).await?;
    if samples.iter().any(|parts| total_length(parts) < length) {
        return Err(Failure::Truncated);
    }
    Ok(crc_fast::crc32_iscsi(&samples.concat().concat()))
}
