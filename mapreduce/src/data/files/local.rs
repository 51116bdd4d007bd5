//! [`Files`] on the local file system, for `--local` and for tests. Paths are absolute host paths.

use std::{
    collections::BTreeMap,
    ffi::OsStr,
    io,
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
    sync::Arc,
};

use async_trait::async_trait;
use bytes::Bytes;
use fs::{InodeNo, Kind};
use parking_lot::Mutex;
use world::{Disk, File, FileKind, Metadata, OpenMode, World};

use super::{DirEntry, Files, Stat};

/// Assigns pseudo inode numbers to paths, and tracks the files that are open for writing.
#[derive(Default)]
struct InodeTable {
    by_number: BTreeMap<u64, PathBuf>,
    by_path: BTreeMap<PathBuf, u64>,
    writing: BTreeMap<u64, Arc<dyn File>>,
}

impl InodeTable {
    fn number(&mut self, path: &Path) -> InodeNo {
        if let Some(number) = self.by_path.get(path) {
            return InodeNo(*number);
        }
        let number = self.by_number.len() as u64 + 1;
        self.by_number.insert(number, path.to_owned());
        self.by_path.insert(path.to_owned(), number);
        InodeNo(number)
    }

    fn path(&self, ino: InodeNo) -> io::Result<PathBuf> {
        self.by_number.get(&ino.0).cloned().ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

/// The local file system.
pub struct LocalFiles {
    world: World,
    names: Arc<Mutex<InodeTable>>,
}

impl LocalFiles {
    /// Gives access to all files that this process can reach.
    #[must_use]
    pub fn new(world: &World) -> Self {
        Self { world: world.clone(), names: Arc::default() }
    }

    /// Runs `work` on a blocking thread.
    async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn Disk, &Mutex<InodeTable>) -> io::Result<T> + Send + 'static,
    ) -> Result<T, fs::Error> {
        let (disk, names) = (self.world.disk.clone(), self.names.clone());
        self.world
            .blocking(move || work(disk.as_ref(), &names))
            .await
            .map_err(|failed| error(&failed))
    }
}

fn host_path(path: &str) -> PathBuf {
    OsStr::from_bytes(&fs::path::unescape(path)).into()
}

fn error(error: &io::Error) -> fs::Error {
    match error.kind() {
        io::ErrorKind::NotFound => fs::Error::NotFound,
        io::ErrorKind::AlreadyExists => fs::Error::Exists,
        io::ErrorKind::PermissionDenied => fs::Error::NotPermitted,
        io::ErrorKind::StorageFull => fs::Error::NoSpace,
        io::ErrorKind::NotADirectory => fs::Error::NotDirectory,
        io::ErrorKind::DirectoryNotEmpty => fs::Error::NotEmpty,
        _ => fs::Error::Local(error.to_string()),
    }
}

fn stat(names: &Mutex<InodeTable>, path: &Path, metadata: Metadata) -> Stat {
    let kind = match metadata.what {
        FileKind::File => Kind::File,
        FileKind::Directory => Kind::Directory,
        FileKind::Other => Kind::Fifo,
    };
    Stat { ino: names.lock().number(path), kind, size: metadata.size }
}

#[async_trait]
impl Files for LocalFiles {
    async fn stat(&self, path: &str) -> Result<Option<Stat>, fs::Error> {
        let path = host_path(path);
        self.on_disk(move |disk, names| match disk.stat(&path) {
            Ok(metadata) => Ok(Some(stat(names, &path, metadata))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        })
        .await
    }

    async fn list(&self, directory: InodeNo) -> Result<Vec<DirEntry>, fs::Error> {
        self.on_disk(move |disk, names| {
            let directory = names.lock().path(directory)?;
            let mut entries = Vec::new();
            for path in disk.list(&directory)? {
                let stat = match disk.stat(&path) {
                    Ok(metadata) => stat(names, &path, metadata),
                    // The kernel follows valid links, so this entry is a broken link.
                    Err(_) => {
                        Stat { ino: names.lock().number(&path), kind: Kind::Symlink, size: 0 }
                    }
                };
                let name = path.file_name().map(|name| Bytes::copy_from_slice(name.as_bytes()));
                entries.push(DirEntry { name: name.unwrap_or_default(), stat });
            }
            Ok(entries)
        })
        .await
    }

    async fn read(&self, ino: InodeNo, offset: u64, length: u64) -> Result<Vec<Bytes>, fs::Error> {
        self.on_disk(move |disk, names| {
            let path = names.lock().path(ino)?;
            let file = disk.open(&path, OpenMode::Read)?;
            let length = length.min(file.size()?.saturating_sub(offset));
            let mut bytes = vec![0; length as usize];
            file.read_exact_at(&mut bytes, offset)?;
            Ok(vec![bytes.into()])
        })
        .await
    }

    async fn make_directories(&self, path: &str) -> Result<(), fs::Error> {
        let path = host_path(path);
        self.on_disk(move |disk, _| disk.create_dir_all(&path)).await
    }

    async fn make_private_directory(&self, path: &str) -> Result<(), fs::Error> {
        let path = host_path(path);
        self.on_disk(move |disk, _| disk.create_private_dir(&path, &[])).await
    }

    async fn create(&self, path: &str) -> Result<InodeNo, fs::Error> {
        let path = host_path(path);
        self.on_disk(move |disk, names| {
            let file = disk.open(&path, OpenMode::Create)?;
            file.set_size(0)?;
            let mut names = names.lock();
            let ino = names.number(&path);
            names.writing.insert(ino.0, file);
            Ok(ino)
        })
        .await
    }

    async fn write(&self, ino: InodeNo, offset: u64, data: Bytes) -> Result<(), fs::Error> {
        self.on_disk(move |_, names| {
            let file = names.lock().writing.get(&ino.0).cloned();
            file.ok_or(io::ErrorKind::NotFound)?.write_all_at(&data, offset)
        })
        .await
    }

    async fn sync(&self, ino: InodeNo) -> Result<(), fs::Error> {
        self.on_disk(move |_, names| {
            let file = names.lock().writing.get(&ino.0).cloned();
            file.ok_or(io::ErrorKind::NotFound)?.sync()
        })
        .await
    }

    async fn finish(&self, ino: InodeNo) -> Result<(), fs::Error> {
        self.on_disk(move |_, names| {
            let file = names.lock().writing.remove(&ino.0);
            file.ok_or(io::ErrorKind::NotFound)?.sync()
        })
        .await
    }

    async fn rename(&self, from: &str, to: &str) -> Result<(), fs::Error> {
        let (from, to) = (host_path(from), host_path(to));
        self.on_disk(move |disk, _| disk.rename(&from, &to)).await
    }

    async fn remove(&self, path: &str) -> Result<(), fs::Error> {
        let path = host_path(path);
        self.on_disk(move |disk, _| disk.remove_all(&path)).await
    }

    /// Namespace changes survive a process crash, and local jobs are not resumed after a power
    /// loss.
    async fn settle(&self) -> Result<(), fs::Error> {
        Ok(())
    }
}
