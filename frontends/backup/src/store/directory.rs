//! A repository in a directory. Each object is a file.

use std::{
    io::{self, ErrorKind},
    ops::Range,
    path::{Path, PathBuf},
};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{
    StreamExt as _, TryStreamExt as _,
    stream::{self, BoxStream},
};
use world::{Disk, File, OpenMode, World, buffer::ALIGNMENT};

use super::{Backend, Object};
use crate::{error::Result, format::names::PACKS};

/// Ends the name of a file until it is complete.
pub(crate) const TEMPORARY_SUFFIX: &str = ".new";
/// Objects of this size bypass the page cache, whose pages cost more than compressing their data.
const MIN_DIRECT_WRITE_BYTES: usize = 1 << 20;

#[derive(Clone)]
pub(super) struct Directory {
    world: World,
    root: PathBuf,
}

impl Directory {
    pub(super) fn new(world: &World, root: &Path) -> Self {
        let root = std::path::absolute(root).unwrap_or_else(|_| root.to_owned());
        Self { world: world.clone(), root }
    }

    async fn run<T: Send + 'static>(
        &self,
        name: &str,
        work: impl FnOnce(&dyn Disk, &Path) -> io::Result<T> + Send + 'static,
    ) -> Result<T, String> {
        let (disk, path) = (self.world.disk.clone(), self.root.join(name));
        self.world.blocking(move || work(&*disk, &path)).await.map_err(|error| match error.kind() {
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => {
                format!("{error}; free some space there")
            }
            _ => error.to_string(),
        })
    }

    async fn list_one(self, folder: String) -> Result<Vec<Object>, String> {
        let prefix = folder.clone();
        let list = move |disk: &dyn Disk, path: &Path| {
            let mut objects = Vec::new();
            for file in unless_missing(disk.list(path))?.unwrap_or_default() {
                let Some(name) = file.file_name().and_then(|name| name.to_str()) else { continue };
                if let Some(size) = unless_missing(size_of(disk, &file))? {
                    objects.push(Object { name: format!("{prefix}/{name}"), size });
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
        let folders = name.split('/').count();
        self.run(name, move |disk, path| write(disk, path, folders, &bytes)).await
    }

    async fn get(&self, name: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>, String> {
        let range = range.unwrap_or(0..u64::MAX);
        self.run(name, move |disk, path| unless_missing(read(disk, path, range))).await
    }

    async fn delete(&self, name: &str) -> Result<(), String> {
        let delete = |disk: &dyn Disk, path: &Path| {
            unless_missing(disk.remove(path))?;
            unless_missing(path.parent().map_or(Ok(()), |folder| disk.sync_dir(folder))).map(drop)
        };
        self.run(name, delete).await
    }

    fn list(&self, folder: &'static str) -> BoxStream<'static, Result<Object, String>> {
        let folders = match folder {
            PACKS => (0..=u8::MAX).map(|number| format!("{PACKS}/{number:02x}")).collect(),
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

fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
