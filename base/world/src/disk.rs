//! Local files and directories: positioned reads and writes, explicit syncs and preallocation.
//!
//! Every call blocks. A directory entry is durable only after [`Disk::sync_dir`] on its directory.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use crate::process::UserIds;

/// The access mode and creation behaviour of [`Disk::open`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// Read only; the file must exist.
    Read,
    /// Read and write; the file must exist.
    Write,
    /// Read and write; created if missing.
    Create,
    /// Read and write; must not exist yet.
    CreateNew,
}

/// The capacity of a file system, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Space {
    /// The total size.
    pub total: u64,
    /// The space available to an unprivileged user.
    pub free: u64,
}

/// The type of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileKind {
    /// A regular file.
    File,
    /// A directory.
    Directory,
    /// A device, pipe or socket.
    Other,
}

/// The result of [`Disk::stat`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Metadata {
    /// The file type, after following symbolic links.
    pub what: FileKind,
    /// The size in bytes.
    pub size: u64,
}

/// An open file. Dropping it closes the file without syncing.
pub trait File: Send + Sync {
    /// Fills `buffer` from `offset`.
    ///
    /// # Errors
    /// `UnexpectedEof` if the file ends before the buffer is full.
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;
    /// Like [`File::read_exact_at`], but only from the page cache. Never waits for the device.
    ///
    /// # Errors
    /// `WouldBlock` if the data is not cached, or if the platform cannot tell.
    fn read_cached_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let _ = (buffer, offset);
        Err(io::ErrorKind::WouldBlock.into())
    }
    /// Writes all of `bytes` at `offset`, extending the file if necessary.
    ///
    /// # Errors
    /// Any I/O error.
    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;
    /// Writes the concatenation of `parts` at `offset`, to be synced soon. If all addresses, lengths
    /// and the offset are multiples of [`crate::buffer::ALIGNMENT`], the write may bypass the page
    /// cache and wait for the device. Only [`File::sync`] makes the write durable.
    ///
    /// # Errors
    /// Any I/O error.
    fn write_direct_at(&self, parts: &[&[u8]], offset: u64) -> io::Result<()> {
        write_cached(self, parts, offset)
    }

    /// Whether none of this range is in the page cache. `false` if that is unknown.
    fn is_uncached(&self, offset: u64, length: u64) -> bool {
        let _ = (offset, length);
        false
    }

    /// As [`File::read_exact_at`]. If the address, the length and the offset are multiples of
    /// [`crate::buffer::ALIGNMENT`], the read may bypass the page cache.
    ///
    /// # Errors
    /// As [`File::read_exact_at`].
    fn read_direct_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.read_exact_at(buffer, offset)
    }

    /// Hints that this synced range may be dropped from the page cache.
    fn uncache(&self, offset: u64, length: u64) {
        let _ = (offset, length);
    }

    /// Hints that this range will be synced soon, so that write-back can start early. Gives no
    /// durability; the next sync reports any error.
    fn begin_sync(&self, offset: u64, length: u64) {
        let _ = (offset, length);
    }
    /// Makes the data and the length durable (`fdatasync`).
    ///
    /// # Errors
    /// After a failed sync the state of the file is unknown: stop, do not retry.
    fn sync(&self) -> io::Result<()>;
    /// Returns the length in bytes.
    ///
    /// # Errors
    /// Any I/O error.
    fn size(&self) -> io::Result<u64>;
    /// The bytes that the file occupies on the disk: holes excluded, preallocated space included.
    ///
    /// # Errors
    /// Any I/O error.
    fn allocated(&self) -> io::Result<u64> {
        self.size()
    }
    /// Truncates or extends the file to `size` bytes.
    ///
    /// # Errors
    /// Any I/O error.
    fn set_size(&self, size: u64) -> io::Result<()>;
    /// Preallocates `length` bytes at `offset`, extending the file if necessary.
    ///
    /// # Errors
    /// `StorageFull` if there is not enough space.
    fn allocate(&self, offset: u64, length: u64) -> io::Result<()>;
    /// Punches a hole: the range is deallocated and reads as zeros. The length is unchanged.
    ///
    /// # Errors
    /// Any I/O error.
    fn punch(&self, offset: u64, length: u64) -> io::Result<()>;
    /// Takes the file's exclusive advisory lock, without waiting; held until the file is closed.
    ///
    /// # Errors
    /// `WouldBlock` if another process holds it.
    fn lock(&self) -> io::Result<()>;
}

/// [`File::write_direct_at`] through the page cache.
pub(crate) fn write_cached(
    file: &(impl File + ?Sized),
    parts: &[&[u8]],
    offset: u64,
) -> io::Result<()> {
    let bytes = crate::buffer::concatenate(parts);
    file.write_all_at(&bytes, offset)?;
    file.begin_sync(offset, bytes.len() as u64);
    Ok(())
}

/// [`Disk::read`] through [`Disk::open`].
pub(crate) fn read_whole(disk: &(impl Disk + ?Sized), path: &Path) -> io::Result<Vec<u8>> {
    let file = disk.open(path, OpenMode::Read)?;
    let size = usize::try_from(file.size()?).map_err(io::Error::other)?;
    let mut bytes = vec![0; size];
    file.read_exact_at(&mut bytes, 0)?;
    Ok(bytes)
}

/// [`Disk::replace`] through a temporary file and its path.
pub(crate) fn replace_by_rename(
    disk: &(impl Disk + ?Sized),
    (file, temp_path): (&dyn File, &Path),
    path: &Path,
    bytes: &[u8],
) -> io::Result<()> {
    file.set_size(0)?;
    file.write_all_at(bytes, 0)?;
    file.sync()?;
    disk.rename(temp_path, path)?;
    match path.parent() {
        Some(parent) => disk.sync_dir(parent),
        None => Ok(()),
    }
}

/// Membership in a group whose members share a file system. Dropping the value ends the membership.
pub trait Sharers: Send + Sync {
    /// The number of live members, the caller included.
    fn count(&self) -> u64;
}

/// The local file system.
pub trait Disk: Send + Sync {
    /// Opens a file.
    ///
    /// # Errors
    /// Any I/O error.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>>;
    /// Creates a directory and its missing parents.
    ///
    /// # Errors
    /// Any I/O error.
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;
    /// Returns the paths of a directory's entries, sorted.
    ///
    /// # Errors
    /// Any I/O error.
    fn list(&self, path: &Path) -> io::Result<Vec<PathBuf>>;
    /// Removes a file.
    ///
    /// # Errors
    /// Any I/O error.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Atomically renames a file, replacing any file at `to`.
    ///
    /// # Errors
    /// Any I/O error.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Makes the entries of a directory durable.
    ///
    /// # Errors
    /// As for [`File::sync`].
    fn sync_dir(&self, path: &Path) -> io::Result<()>;
    /// Returns whether `path` exists.
    fn exists(&self, path: &Path) -> bool;
    /// Returns the type and size of `path`, following symbolic links.
    ///
    /// # Errors
    /// Any I/O error, or `Unsupported` on a simulated disk.
    fn stat(&self, _path: &Path) -> io::Result<Metadata> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Creates `link` as a symbolic link to `target`.
    ///
    /// # Errors
    /// Any I/O error, or `Unsupported` on a simulated disk.
    fn link(&self, target: &Path, link: &Path) -> io::Result<()> {
        let _ = (target, link);
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Makes a file executable.
    ///
    /// # Errors
    /// Any I/O error, or `Unsupported` on a simulated disk.
    fn make_executable(&self, path: &Path) -> io::Result<()> {
        let _ = path;
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Returns the permission bits of `path`, following symbolic links.
    ///
    /// # Errors
    /// Any I/O error, or `Unsupported` on a simulated disk.
    fn permissions(&self, path: &Path) -> io::Result<u32> {
        let _ = path;
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Sets the permission bits of `path`, following symbolic links.
    ///
    /// # Errors
    /// Any I/O error, or `Unsupported` on a simulated disk.
    fn set_permissions(&self, path: &Path, mode: u32) -> io::Result<()> {
        let _ = (path, mode);
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Gives a file or a directory tree to `user`. Symbolic links are not followed. No other user
    /// may be able to change the tree before the call.
    ///
    /// # Errors
    /// Any I/O error, or `Unsupported` on a simulated disk.
    fn change_owner(&self, path: &Path, user: UserIds) -> io::Result<()> {
        let _ = (path, user);
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Opens `path` for reading if it is a regular file that `uid` owns. That user may control the
    /// path, but cannot make the caller read anybody else's file.
    ///
    /// # Errors
    /// Any I/O error, or `Unsupported` on a simulated disk.
    fn open_owned(&self, path: &Path, uid: u32) -> io::Result<Arc<dyn File>> {
        let _ = (path, uid);
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Returns whether `path` is a symbolic link.
    fn is_link(&self, path: &Path) -> bool {
        let _ = path;
        false
    }
    /// Removes a file or a directory tree. Symbolic links are not followed.
    ///
    /// # Errors
    /// Any I/O error, or `Unsupported` on a simulated disk.
    fn remove_all(&self, path: &Path) -> io::Result<()> {
        let _ = path;
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Returns the capacity of the file system that holds `path`.
    ///
    /// # Errors
    /// Any I/O error.
    fn space(&self, path: &Path) -> io::Result<Space>;

    /// Joins `group` as `member` on the file system that holds `path`. Members can be in
    /// different processes and directories.
    ///
    /// # Errors
    /// Any I/O error, or `Unsupported` on a simulated disk.
    fn share(&self, path: &Path, group: u32, member: u32) -> io::Result<Box<dyn Sharers>> {
        let _ = (path, group, member);
        Err(io::ErrorKind::Unsupported.into())
    }
    /// The number of descriptors that this process may have open.
    fn descriptor_limit(&self) -> usize {
        1024
    }
    /// A view of this disk that creates files with mode 0600 and directories with mode 0700.
    /// `None` if the disk has no permissions.
    fn private(&self) -> Option<Arc<dyn Disk>> {
        None
    }
    /// A view of this disk on which the files and directories that root creates get
    /// the owner of the directory above them. `None` if the disk has no owners.
    fn keeping_owners(&self) -> Option<Arc<dyn Disk>> {
        None
    }
    /// Creates a directory that only the owner can access, and its missing parents. In an existing
    /// directory, group and others lose access to `entries` and their contents. They lose access
    /// to the directory itself unless it is sticky or holds anything else, since a configuration
    /// may name a directory that other programs use.
    ///
    /// # Errors
    /// If the directory cannot be created. A mode that cannot be changed is only logged.
    fn create_private_dir(&self, path: &Path, entries: &[&str]) -> io::Result<()> {
        let _ = entries;
        self.create_dir_all(path)
    }

    /// Reads a whole file.
    ///
    /// # Errors
    /// Any I/O error.
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        read_whole(self, path)
    }

    /// Atomically and durably replaces a file's contents: writes and syncs a temporary file,
    /// renames it, and syncs the directory. On the real disk, calls for one path may overlap.
    ///
    /// # Errors
    /// Any I/O error. The file then has its old contents, or its new ones if only the directory
    /// sync failed.
    fn replace(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        let temp_path = path.with_added_extension("new");
        let file = self.open(&temp_path, OpenMode::Create)?;
        replace_by_rename(self, (&*file, &temp_path), path, bytes)
    }
}
