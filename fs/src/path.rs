//! Path-based helpers for library users, who have no kernel to resolve paths. Paths are absolute
//! within the volume, and symbolic links are not followed. A name that is not UTF-8 is written with
//! [`escape()`].

mod ancestry;
mod escape;

use bytes::Bytes;

use self::ancestry::Ancestry;
pub use self::escape::{display, escape, unescape};
use crate::{
    error::Error,
    files::{FilePath, Links, Removal, View},
    fs::Fs,
    layout::geometry::InodeNo,
    types::{Attributes, Caller, DirEntry},
};

/// The most bytes in one read or write call.
const MAX_IO_BYTES: usize = 1 << 20;

/// Reads a path in the form of this module.
#[must_use]
pub fn escaped_path(path: &str) -> FilePath {
    FilePath::of(path.split('/').filter(|name| !name.is_empty() && *name != ".").map(unescape))
}

fn view(fs: &Fs) -> View<'_> {
    View::unchecked(fs, Caller::default())
}

/// The attributes of the inode at `path`.
///
/// # Errors
/// [`Error::NotFound`], [`Error::NotDirectory`].
#[world::compile_once]
pub async fn stat(fs: &Fs, path: &str) -> Result<Attributes, Error> {
    Ok(view(fs).find(&escaped_path(path), Links::Never).await?.attributes)
}

/// Whether `path` exists.
///
/// # Errors
/// As [`stat`], except [`Error::NotFound`].
pub async fn exists(fs: &Fs, path: &str) -> Result<bool, Error> {
    match stat(fs, path).await {
        Ok(_) => Ok(true),
        Err(Error::NotFound) => Ok(false),
        Err(error) => Err(error),
    }
}

/// The inode number of `path`.
///
/// # Errors
/// As [`stat`].
pub async fn resolve(fs: &Fs, path: &str) -> Result<InodeNo, Error> {
    Ok(stat(fs, path).await?.ino)
}

/// The path of the directory `dir`. This searches each directory above it.
///
/// # Errors
/// [`Error::Stale`] if the directory was removed; [`Error::NotFound`] if it was moved meanwhile.
pub async fn of_directory(fs: &Fs, dir: InodeNo) -> Result<String, Error> {
    let mut ancestry = Ancestry::default();
    ancestry.add(fs, dir).await?;
    ancestry.find_names(fs).await?;
    ancestry.path(dir).ok_or(Error::NotFound)
}

/// The paths of `dirs`. This searches each directory above them once. A path is `None` if its
/// directory was removed or moved meanwhile.
///
/// # Errors
/// If the cluster fails.
#[world::compile_once]
pub async fn of_directories(fs: &Fs, dirs: &[InodeNo]) -> Result<Vec<Option<String>>, Error> {
    let mut ancestry = Ancestry::default();
    for dir in dirs {
        match ancestry.add(fs, *dir).await {
            Ok(()) | Err(Error::NotFound | Error::Stale) => {}
            Err(error) => return Err(error),
        }
    }
    ancestry.find_names(fs).await?;
    Ok(dirs.iter().map(|dir| ancestry.path(*dir)).collect())
}

/// Creates the directory `path` and its missing ancestors.
///
/// # Errors
/// [`Error::NotDirectory`] if a component exists and is not a directory.
#[world::compile_once]
pub async fn make_directories(fs: &Fs, path: &str, caller: Caller) -> Result<InodeNo, Error> {
    Ok(View::unchecked(fs, caller).make_directories(&escaped_path(path), 0o755).await?.ino())
}

/// Reads `length` bytes of a file from `offset`, or fewer at its end.
///
/// # Errors
/// As [`Fs::read`].
#[world::compile_once]
pub async fn read_range(fs: &Fs, ino: InodeNo, offset: u64, length: u64) -> Result<Vec<u8>, Error> {
    let mut content = Vec::new();
    while (content.len() as u64) < length {
        let want = (length - content.len() as u64).min(MAX_IO_BYTES as u64);
        let pieces = fs.read(ino, offset + content.len() as u64, want).await?;
        if pieces.iter().all(Bytes::is_empty) {
            break;
        }
        for piece in pieces {
            content.extend_from_slice(&piece);
        }
    }
    Ok(content)
}

/// Reads a whole file.
///
/// # Errors
/// As [`stat`] and [`Fs::read`].
pub async fn read_file(fs: &Fs, path: &str) -> Result<Vec<u8>, Error> {
    let file = view(fs).find(&escaped_path(path), Links::Never).await?;
    read_range(fs, file.ino(), 0, u64::MAX).await
}

/// Creates or replaces a file with `content`. The result is not durable until [`Fs::fsync`].
///
/// # Errors
/// As [`Fs::create`] and [`Fs::write`].
#[world::compile_once]
pub async fn write_file(
    fs: &Fs,
    path: &str,
    content: Bytes,
    caller: Caller,
) -> Result<InodeNo, Error> {
    let (parent, name) = view(fs).place(&escaped_path(path)).await?.into_name();
    let ino = match View::unchecked(fs, caller).create(&parent, &name, 0o644).await {
        Err(Error::Exists) => {
            let existing = parent.child(&name).await?.ok_or(Error::NotFound)?;
            fs.open(existing.ino(), true).await.map(|()| existing.ino())?
        }
        created => created?.into_open_inode(),
    };
    let written = write_all(fs, ino, &content).await;
    fs.release(ino);
    written.map(|()| ino)
}

async fn write_all(fs: &Fs, ino: InodeNo, content: &[u8]) -> Result<(), Error> {
    for (offset, piece) in (0..).step_by(MAX_IO_BYTES).zip(content.chunks(MAX_IO_BYTES)) {
        // A slice in the cache would keep all of `content` in memory.
        fs.write(ino, offset, world::buffer::concatenate(&[piece])).await?;
    }
    Ok(())
}

/// The entries of a directory, without `.` and `..`.
///
/// # Errors
/// As [`stat`] and [`Fs::readdir`].
#[world::compile_once]
pub async fn list(fs: &Fs, path: &str) -> Result<Vec<DirEntry>, Error> {
    view(fs).find(&escaped_path(path), Links::Never).await?.entries(false).await
}

/// Renames `from` to `to`, replacing an existing entry.
///
/// # Errors
/// As [`Fs::rename`].
#[world::compile_once]
pub async fn rename(fs: &Fs, from: &str, to: &str) -> Result<(), Error> {
    let from = view(fs).place(&escaped_path(from)).await?;
    let to = view(fs).place(&escaped_path(to)).await?;
    view(fs).rename(from, to).await
}

/// Removes `path` recursively.
///
/// # Errors
/// As [`stat`], [`Fs::unlink`] and [`Fs::rmdir`].
#[world::compile_once]
pub async fn remove_all(fs: &Fs, path: &str) -> Result<(), Error> {
    let (parent, name) = view(fs).place(&escaped_path(path)).await?.into_name();
    let has_existed = view(fs).remove_tree(&parent, &name, Removal::default()).await?;
    if has_existed { Ok(()) } else { Err(Error::NotFound) }
}
