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
    fs::Fs,
    layout::geometry::InodeNo,
    types::{Attributes, Caller, DirEntry, Entry, Kind, Lookup, Node, RenameMode},
};

/// The most bytes in one read or write call.
const MAX_IO_BYTES: usize = 1 << 20;

/// The components of `path`.
fn components(path: &str) -> impl Iterator<Item = &str> {
    path.split('/').filter(|component| !component.is_empty() && *component != ".")
}

/// Splits `path` into its parent and its last component.
fn split(path: &str) -> Result<(&str, &str), Error> {
    let path = path.trim_end_matches('/');
    let (parent, name) = path.rsplit_once('/').unwrap_or(("", path));
    if name.is_empty() { Err(Error::Invalid) } else { Ok((parent, name)) }
}

async fn child(fs: &Fs, parent: InodeNo, name: &str) -> Result<Option<Entry>, Error> {
    let found = fs.lookup(parent, &unescape(name)).await?;
    Ok(match found {
        Lookup::Found(entry) => {
            fs.forget(entry.attributes.ino, 1);
            Some(entry)
        }
        Lookup::Absent { .. } => None,
    })
}

/// The attributes of the inode at `path`.
///
/// # Errors
/// [`Error::NotFound`], [`Error::NotDirectory`].
#[world::internal::compile_once]
pub async fn stat(fs: &Fs, path: &str) -> Result<Attributes, Error> {
    let mut entry = fs.getattr(InodeNo::ROOT).await?;
    for component in components(path) {
        entry = child(fs, entry.attributes.ino, component).await?.ok_or(Error::NotFound)?;
    }
    Ok(entry.attributes)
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
#[world::internal::compile_once]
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
#[world::internal::compile_once]
pub async fn make_directories(fs: &Fs, path: &str, caller: Caller) -> Result<InodeNo, Error> {
    let mut at = InodeNo::ROOT;
    for component in components(path) {
        let found = match child(fs, at, component).await? {
            Some(entry) => entry,
            None => {
                let node = Node::directory(0o755);
                match fs.make(at, &unescape(component), node, caller).await {
                    Ok(entry) => {
                        fs.forget(entry.attributes.ino, 1);
                        entry
                    }
                    // Another client created it first.
                    Err(Error::Exists) => child(fs, at, component).await?.ok_or(Error::NotFound)?,
                    Err(error) => return Err(error),
                }
            }
        };
        if found.attributes.kind != Kind::Directory {
            return Err(Error::NotDirectory);
        }
        at = found.attributes.ino;
    }
    Ok(at)
}

/// Reads `length` bytes of a file from `offset`, or fewer at its end.
///
/// # Errors
/// As [`Fs::read`].
#[world::internal::compile_once]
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
    let ino = resolve(fs, path).await?;
    read_range(fs, ino, 0, u64::MAX).await
}

/// Creates or replaces a file with `content`. The result is not durable until [`Fs::fsync`].
///
/// # Errors
/// As [`Fs::create`] and [`Fs::write`].
#[world::internal::compile_once]
pub async fn write_file(
    fs: &Fs,
    path: &str,
    content: Bytes,
    caller: Caller,
) -> Result<InodeNo, Error> {
    let (parent, name) = split(path)?;
    let parent = resolve(fs, parent).await?;
    let ino = match fs.create(parent, &unescape(name), 0o644, caller).await {
        Ok(entry) => {
            fs.forget(entry.attributes.ino, 1);
            entry.attributes.ino
        }
        Err(Error::Exists) => {
            let entry = child(fs, parent, name).await?.ok_or(Error::NotFound)?;
            fs.open(entry.attributes.ino, true).await?;
            entry.attributes.ino
        }
        Err(error) => return Err(error),
    };
    let written = write_all(fs, ino, content).await;
    fs.release(ino);
    written.map(|()| ino)
}

async fn write_all(fs: &Fs, ino: InodeNo, mut content: Bytes) -> Result<(), Error> {
    let mut offset = 0;
    while !content.is_empty() {
        let piece = content.split_to(content.len().min(MAX_IO_BYTES));
        let length = piece.len() as u64;
        fs.write(ino, offset, piece).await?;
        offset += length;
    }
    Ok(())
}

/// The entries of a directory, without `.` and `..`.
///
/// # Errors
/// As [`stat`] and [`Fs::readdir`].
#[world::internal::compile_once]
pub async fn list(fs: &Fs, path: &str) -> Result<Vec<DirEntry>, Error> {
    let ino = resolve(fs, path).await?;
    let mut entries = Vec::new();
    let mut cookie = 0;
    loop {
        let batch = fs.readdir(ino, cookie, 1024, false).await?;
        let Some(last) = batch.last() else { return Ok(entries) };
        cookie = last.cookie;
        entries.extend(batch.into_iter().filter(|entry| entry.name != "." && entry.name != ".."));
    }
}

/// Renames `from` to `to`, replacing an existing entry.
///
/// # Errors
/// As [`Fs::rename`].
#[world::internal::compile_once]
pub async fn rename(fs: &Fs, from: &str, to: &str) -> Result<(), Error> {
    let (parent, name) = split(from)?;
    let (new_parent, new_name) = split(to)?;
    let parent = resolve(fs, parent).await?;
    let new_parent = resolve(fs, new_parent).await?;
    fs.rename(parent, &unescape(name), new_parent, &unescape(new_name), RenameMode::Replace).await
}

/// Removes `path` recursively.
///
/// # Errors
/// As [`stat`], [`Fs::unlink`] and [`Fs::rmdir`].
#[world::internal::compile_once]
pub async fn remove_all(fs: &Fs, path: &str) -> Result<(), Error> {
    let attributes = stat(fs, path).await?;
    let (parent, name) = split(path)?;
    let parent = resolve(fs, parent).await?;
    if attributes.kind != Kind::Directory {
        return fs.unlink(parent, &unescape(name)).await;
    }
    for entry in list(fs, path).await? {
        let child_path = format!("{}/{}", path.trim_end_matches('/'), escape(&entry.name));
        Box::pin(remove_all(fs, &child_path)).await?;
    }
    fs.rmdir(parent, &unescape(name)).await
}
