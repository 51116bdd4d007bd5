//! Files and directories of the local machine, as a daemon needs them: positioned reads and
//! writes, explicit syncs, preallocation. What the bytes mean is not known here.
//!
//! Every call blocks. A name is durable only after [`Disk::sync_dir`] of its directory.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

#[doc(hidden)]
#[allow(deprecated, reason = "aliases of old names")]
pub use crate::compat::{Look, What};

/// How [`Disk::open`] treats a file that is or is not there.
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

/// Space of the file system that holds a path, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Space {
    /// All of it.
    pub total: u64,
    /// What an ordinary user may still take.
    pub free: u64,
}

/// What a name leads to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileKind {
    /// An ordinary file.
    File,
    /// A directory.
    Directory,
    /// A device, pipe or socket.
    Other,
}

/// What [`Disk::stat`] tells.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Metadata {
    /// What it is, links followed.
    pub what: FileKind,
    /// Bytes of a file.
    pub size: u64,
}

/// An open file. Dropping it closes it; it does not sync it.
pub trait File: Send + Sync {
    /// Fills `buffer` from `offset`.
    ///
    /// # Errors
    /// `UnexpectedEof` if the file ends before the buffer is full.
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;
    /// The same with what is in memory already: never waits for a device.
    ///
    /// # Errors
    /// `WouldBlock` if it would have to, or where that cannot be told beforehand.
    fn read_cached_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let _ = (buffer, offset);
        Err(io::ErrorKind::WouldBlock.into())
    }
    /// Writes all of `bytes` at `offset`, growing the file if need be.
    ///
    /// # Errors
    /// As the operating system reports them.
    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;
    /// A hint that these bytes, which are synced, need not stay in memory.
    fn uncache(&self, offset: u64, length: u64) {
        let _ = (offset, length);
    }

    /// A hint that these bytes will be synced soon: the device may begin with them while more are written. It promises nothing;
    /// what goes wrong is told by the sync.
    fn begin_sync(&self, offset: u64, length: u64) {
        let _ = (offset, length);
    }
    /// Brings the data, and the length, to stable storage (`fdatasync`).
    ///
    /// # Errors
    /// After a failed sync the state of the file is unknown: stop, do not retry.
    fn sync(&self) -> io::Result<()>;
    /// The length in bytes.
    ///
    /// # Errors
    /// As the operating system reports them.
    fn size(&self) -> io::Result<u64>;
    /// The bytes that the file occupies on the disk: holes excluded, preallocated space included.
    ///
    /// # Errors
    /// As the operating system reports them.
    fn allocated(&self) -> io::Result<u64> {
        self.size()
    }
    /// Cuts or extends the file to `size` bytes.
    ///
    /// # Errors
    /// As the operating system reports them.
    fn set_size(&self, size: u64) -> io::Result<()>;
    /// Reserves space for `length` bytes from `offset`, growing the file if need be.
    ///
    /// # Errors
    /// `StorageFull` when there is none.
    fn allocate(&self, offset: u64, length: u64) -> io::Result<()>;
    /// Gives the space of a range back; it reads as zeros afterwards. The length stays.
    ///
    /// # Errors
    /// As the operating system reports them.
    fn punch(&self, offset: u64, length: u64) -> io::Result<()>;
    /// Takes the file's exclusive advisory lock, without waiting; held until the file is closed.
    ///
    /// # Errors
    /// `WouldBlock` if another process holds it.
    fn lock(&self) -> io::Result<()>;
}

/// Membership in a group whose members share a file system. Dropping the value ends the membership.
pub trait Sharers: Send + Sync {
    /// The number of live members, the caller included.
    fn count(&self) -> u64;
}

/// Files by path.
pub trait Disk: Send + Sync {
    /// Opens a file.
    ///
    /// # Errors
    /// As the operating system reports them.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>>;
    /// Makes a directory and its missing parents.
    ///
    /// # Errors
    /// As the operating system reports them.
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;
    /// The paths of the entries of a directory, sorted.
    ///
    /// # Errors
    /// As the operating system reports them.
    fn list(&self, path: &Path) -> io::Result<Vec<PathBuf>>;
    /// Removes a file.
    ///
    /// # Errors
    /// As the operating system reports them.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Renames a file over another; atomic.
    ///
    /// # Errors
    /// As the operating system reports them.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Makes the names in a directory durable.
    ///
    /// # Errors
    /// As for [`File::sync`].
    fn sync_dir(&self, path: &Path) -> io::Result<()>;
    /// Whether there is anything at `path`.
    fn exists(&self, path: &Path) -> bool;
    /// What `path` leads to, links followed.
    ///
    /// # Errors
    /// As the operating system reports them; `Unsupported` where only files are simulated.
    #[expect(deprecated, reason = "an implementation may override the old name")]
    fn stat(&self, path: &Path) -> io::Result<Metadata> {
        self.look(path)
    }
    /// Makes `link` a symbolic link to `target`.
    ///
    /// # Errors
    /// As the operating system reports them; `Unsupported` where only files are simulated.
    fn link(&self, target: &Path, link: &Path) -> io::Result<()> {
        let _ = (target, link);
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Lets the owner run a file.
    ///
    /// # Errors
    /// As the operating system reports them; `Unsupported` where only files are simulated.
    fn make_executable(&self, path: &Path) -> io::Result<()> {
        let _ = path;
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Removes a file, or a directory with all that is below it; links are not followed.
    ///
    /// # Errors
    /// As the operating system reports them; `Unsupported` where only files are simulated.
    fn remove_all(&self, path: &Path) -> io::Result<()> {
        let _ = path;
        Err(io::ErrorKind::Unsupported.into())
    }
    /// The space of the file system that holds `path`.
    ///
    /// # Errors
    /// As the operating system reports them.
    fn space(&self, path: &Path) -> io::Result<Space>;

    /// Joins `group` as `member` on the file system that holds `path`. Members can be in
    /// different processes and directories.
    ///
    /// # Errors
    /// As the operating system reports them; `Unsupported` on a simulated disk.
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

    /// The whole of a file.
    ///
    /// # Errors
    /// As the operating system reports them.
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let file = self.open(path, OpenMode::Read)?;
        let size = usize::try_from(file.size()?).map_err(io::Error::other)?;
        let mut bytes = vec![0; size];
        file.read_exact_at(&mut bytes, 0)?;
        Ok(bytes)
    }

    /// Replaces a file by `bytes`, durably and whole or not at all: written beside it, synced,
    /// renamed, directory synced.
    ///
    /// # Errors
    /// As the operating system reports them; the old content is then still there.
    fn replace(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        let mut beside = path.as_os_str().to_owned();
        beside.push(".new");
        let beside = PathBuf::from(beside);
        let file = self.open(&beside, OpenMode::Create)?;
        file.set_size(0)?;
        file.write_all_at(bytes, 0)?;
        file.sync()?;
        self.rename(&beside, path)?;
        match path.parent() {
            Some(parent) => self.sync_dir(parent),
            None => Ok(()),
        }
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `stat`")]
    fn look(&self, _path: &Path) -> io::Result<Metadata> {
        Err(io::ErrorKind::Unsupported.into())
    }
}
