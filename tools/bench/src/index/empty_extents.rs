//! A disk that stores everything except the data of extent files.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use world::{Disk, File, OpenMode, disk::Space};

/// Claims to have `bytes`, half of them free.
pub(super) struct EmptyExtents {
    pub(super) real: Arc<dyn Disk>,
    pub(super) bytes: u64,
}

impl Disk for EmptyExtents {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        let file = self.real.open(path, mode)?;
        let is_extent = path.parent().is_some_and(|dir| dir.ends_with("extents"));
        Ok(if is_extent { Arc::new(Sink) } else { file })
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.real.create_dir_all(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<PathBuf>> {
        self.real.list(path)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.real.remove(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.real.rename(from, to)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.real.sync_dir(path)
    }

    fn exists(&self, path: &Path) -> bool {
        self.real.exists(path)
    }

    fn space(&self, _: &Path) -> io::Result<Space> {
        Ok(Space { total: self.bytes, free: self.bytes / 2 })
    }

    fn descriptor_limit(&self) -> usize {
        self.real.descriptor_limit()
    }
}

struct Sink;

impl File for Sink {
    fn read_exact_at(&self, _: &mut [u8], _: u64) -> io::Result<()> {
        Err(io::Error::other("the benchmark stores no data"))
    }

    fn write_all_at(&self, _: &[u8], _: u64) -> io::Result<()> {
        Ok(())
    }

    fn write_direct_at(&self, _: &[&[u8]], _: u64) -> io::Result<()> {
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }

    fn size(&self) -> io::Result<u64> {
        Ok(0)
    }

    fn set_size(&self, _: u64) -> io::Result<()> {
        Ok(())
    }

    fn allocate(&self, _: u64, _: u64) -> io::Result<()> {
        Ok(())
    }

    fn punch(&self, _: u64, _: u64) -> io::Result<()> {
        Ok(())
    }

    fn lock(&self) -> io::Result<()> {
        Ok(())
    }
}
