//! A repository in a directory. Each object is a file.
//!
//! The directory's disk may be unmounted or fail at any time. So a file counts as missing or as
//! unreadable, and a folder is created, only while the object `config` is still there.

use std::{
    collections::BTreeSet,
    io::{self, ErrorKind},
    ops::Range,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{
    StreamExt as _, TryStreamExt as _,
    stream::{self, BoxStream},
};
use parking_lot::Mutex;
use world::{Disk, File, OpenMode, World, buffer::ALIGNMENT};

use super::{Backend, Object};
use crate::{
    error::Result,
    format::names::{CONFIG, Instance, ManifestName, PACKS, PackId, SPARE_PACKS},
};

/// Ends the name of a file until it is complete.
pub(crate) const TEMPORARY_SUFFIX: &str = ".new";
/// Objects of this size bypass the page cache, whose pages cost more than compressing their data.
const MIN_DIRECT_WRITE_BYTES: usize = 1 << 20;

#[derive(Clone)]
pub(super) struct Directory {
    world: World,
    root: Arc<Root>,
}

struct Root {
    path: PathBuf,
    /// The object `config` has been read or written.
    is_repository: AtomicBool,
    has_been_full: AtomicBool,
    /// The unreadable files that the log has named.
    reported: Mutex<BTreeSet<String>>,
}

impl Root {
    fn require_present(&self, disk: &dyn Disk) -> io::Result<()> {
        if !self.is_repository.load(Relaxed) {
            return Ok(());
        }
        read(disk, &self.path.join(CONFIG), 0..1).map(drop).map_err(|error| {
            io::Error::other(format!(
                "the repository is gone ({error}); check that its disk is mounted"
            ))
        })
    }

    fn unless_missing<T>(&self, disk: &dyn Disk, result: io::Result<T>) -> io::Result<Option<T>> {
        match result {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                self.require_present(disk).map(|()| None)
            }
            result => result.map(Some),
        }
    }

    /// As [`Self::unless_missing`], and a pack, manifest or `config` that cannot be read is empty.
    fn unless_unreadable<T: Default>(
        &self,
        disk: &dyn Disk,
        name: &str,
        result: io::Result<T>,
    ) -> io::Result<Option<T>> {
        let (_, original) = Instance::split(name);
        let has_data =
            || PackId::parse(original).is_some() || ManifestName::parse(original).is_some();
        // Without the permission, the whole repository is more likely another user's.
        let is_config =
            |error: &io::Error| name == CONFIG && error.kind() != ErrorKind::PermissionDenied;
        match result {
            Err(error) if is_fault_of_file(&error) && (has_data() || is_config(&error)) => {
                self.require_present(disk)?;
                if self.reported.lock().insert(name.to_owned()) {
                    tracing::warn!(name, %error, "a file of the repository is unreadable; it counts as damaged");
                }
                Ok(Some(T::default()))
            }
            result => self.unless_missing(disk, result),
        }
    }
}

/// Whether `error` is about one file, and not about the process or the whole file system.
fn is_fault_of_file(error: &io::Error) -> bool {
    use rustix::io::Errno;
    let faults = [Errno::IO, Errno::UCLEAN, Errno::BADMSG, Errno::ACCESS, Errno::ISDIR];
    Errno::from_io_error(error).is_some_and(|errno| faults.contains(&errno))
}

impl Directory {
    pub(super) fn new(world: &World, root: &Path) -> Self {
        let path = std::path::absolute(root).unwrap_or_else(|_| root.to_owned());
        let root = Root {
            path,
            is_repository: false.into(),
            has_been_full: false.into(),
            reported: Mutex::default(),
        };
        Self { world: world.clone(), root: Arc::new(root) }
    }

    async fn run<T: Send + 'static>(
        &self,
        name: &str,
        work: impl FnOnce(&dyn Disk, &Root, &str) -> io::Result<T> + Send + 'static,
    ) -> Result<T, String> {
        let (disk, root, name) = (self.world.disk.clone(), Arc::clone(&self.root), name.to_owned());
        let result = self.world.blocking(move || work(&*disk, &root, &name)).await;
        result.map_err(|error| match error.kind() {
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => {
                self.root.has_been_full.store(true, Relaxed);
                format!(
                    "{error}; free some space there, or run `plumeria backup prune --unfinished`"
                )
            }
            _ => error.to_string(),
        })
    }

    async fn list_one(self, folder: String) -> Result<Vec<Object>, String> {
        let list = |disk: &dyn Disk, root: &Root, folder: &str| {
            let (files, mut objects) = (disk.list(&root.path.join(folder)), Vec::new());
            for file in root.unless_missing(disk, files)?.unwrap_or_default() {
                let Some(name) = file.file_name().and_then(|name| name.to_str()) else { continue };
                let name = format!("{folder}/{name}");
                if let Some(size) = root.unless_unreadable(disk, &name, size_of(disk, &file))? {
                    objects.push(Object { name, size });
                }
            }
            Ok(objects)
        };
        self.run(&folder, list).await
    }
}

#[async_trait]
impl Backend for Directory {
    async fn put(&self, name: &str, bytes: Bytes) -> Result<(), String> {
        let put = move |disk: &dyn Disk, root: &Root, name: &str| {
            root.require_present(disk)?;
            write(disk, &root.path.join(name), name.split('/').count(), &bytes)?;
            root.is_repository.fetch_or(name == CONFIG, Relaxed);
            Ok(())
        };
        self.run(name, put).await
    }

    async fn get(&self, name: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>, String> {
        let get = move |disk: &dyn Disk, root: &Root, name: &str| {
            let bytes = read(disk, &root.path.join(name), range.unwrap_or(0..u64::MAX));
            root.is_repository.fetch_or(name == CONFIG && bytes.is_ok(), Relaxed);
            root.unless_unreadable(disk, name, bytes)
        };
        self.run(name, get).await
    }

    async fn delete(&self, name: &str) -> Result<(), String> {
        let delete = |disk: &dyn Disk, root: &Root, name: &str| {
            let path = root.path.join(name);
            root.unless_missing(disk, disk.remove(&path))?;
            let synced = path.parent().map_or(Ok(()), |folder| disk.sync_dir(folder));
            root.unless_missing(disk, synced).map(drop)
        };
        self.run(name, delete).await
    }

    fn has_been_full(&self) -> bool {
        self.root.has_been_full.load(Relaxed)
    }

    fn list(&self, folder: &'static str) -> BoxStream<'static, Result<Object, String>> {
        let folders = match folder {
            PACKS | SPARE_PACKS => (0..=u8::MAX).map(|it| format!("{folder}/{it:02x}")).collect(),
            _ => vec![folder.to_owned()],
        };
        let directory = self.clone();
        let lists = stream::iter(folders).then(move |folder| directory.clone().list_one(folder));
        lists.map_ok(|objects| stream::iter(objects).map(Ok)).try_flatten().boxed()
    }
}

/// Writes a file, and syncs the `folders` directories above it. A process that was killed may have
/// created one without syncing its parent.
fn write(disk: &dyn Disk, path: &Path, folders: usize, bytes: &[u8]) -> io::Result<()> {
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(TEMPORARY_SUFFIX);
    let temporary = PathBuf::from(temporary);
    path.parent().map_or(Ok(()), |folder| disk.create_dir_all(folder))?;
    // An attempt that has timed out may still be writing. It writes the same bytes, so the file must
    // not be truncated below their length.
    let written = disk.open(&temporary, OpenMode::Create).and_then(|file| {
        write_content(&*file, bytes)?;
        file.set_size(bytes.len() as u64)?;
        file.sync()
    });
    if let Err(error) = written.and_then(|()| disk.rename(&temporary, path)) {
        let _ = disk.remove(&temporary);
        return Err(error);
    }
    path.ancestors().skip(1).take(folders).try_for_each(|folder| disk.sync_dir(folder))
}

fn write_content(file: &dyn File, bytes: &[u8]) -> io::Result<()> {
    if bytes.len() < MIN_DIRECT_WRITE_BYTES {
        return file.write_all_at(bytes, 0);
    }
    let (aligned, rest) = bytes.split_at(bytes.len() / ALIGNMENT * ALIGNMENT);
    file.write_direct_at(&[aligned], 0)?;
    file.write_all_at(rest, aligned.len() as u64)
}

fn read(disk: &dyn Disk, path: &Path, range: Range<u64>) -> io::Result<Bytes> {
    let file = disk.open(path, OpenMode::Read)?;
    let length = range.end.min(file.size()?).saturating_sub(range.start);
    let mut bytes = vec![0; length as usize];
    if length > 0 {
        file.read_exact_at(&mut bytes, range.start)?;
    }
    Ok(bytes.into())
}

fn size_of(disk: &dyn Disk, path: &Path) -> io::Result<u64> {
    match disk.stat(path) {
        Err(error) if error.kind() == ErrorKind::Unsupported => {
            disk.open(path, OpenMode::Read)?.size()
        }
        found => found.map(|found| found.size),
    }
}
