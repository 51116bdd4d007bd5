//! A real disk and clock that tests can observe and restrict.

use std::{
    io,
    path::PathBuf,
    sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::SeqCst},
};

use world::{Clock, Disk, File, OpenMode, Time, Wall, disk::Sharers};

use super::*;

/// With this limit an engine keeps [`OPEN_FILES`] extent files open.
const DESCRIPTOR_LIMIT: usize = 128;
pub(super) const OPEN_FILES: usize = 8;

type Hook = Box<dyn FnOnce() + Send>;

#[derive(Default)]
pub(super) struct Host {
    seconds: AtomicU64,
    pub(super) open_extents: AtomicUsize,
    pub(super) most_open_extents: AtomicUsize,
    /// An extent file was closed between a write and its sync.
    pub(super) closed_unsynced: AtomicBool,
    /// Punches of extent files.
    pub(super) punches: AtomicU64,
    /// Read calls on extent files.
    pub(super) reads: AtomicU64,
    /// Reads of extent files that include this offset fail.
    pub(super) bad_sector: Mutex<Option<u64>>,
    /// The bytes written to extent files past the page cache.
    pub(super) direct_bytes: AtomicU64,
    pub(super) before_punch: Mutex<Option<Hook>>,
    /// The next sync of an extent file fails.
    pub(super) fail_sync: AtomicBool,
    /// Operations that fail, with their error.
    pub(super) failing: Mutex<Vec<(&'static str, io::ErrorKind)>>,
    /// Replaces the size and free space of the disk.
    pub(super) space: Mutex<Option<world::disk::Space>>,
}

impl Host {
    /// An engine without threads, so that nothing happens between the calls of a test.
    pub(super) fn open(
        self: &Arc<Self>,
        world: &World,
        config: EngineConfig,
    ) -> Result<Engine, StoreError> {
        let disk = Arc::new(HostDisk(Arc::clone(&world.disk), Arc::clone(self)));
        let world = World { disk, clock: self.clone(), tasks: Arc::new(Inline), ..world.clone() };
        let index =
            |path: &Path| Ok(Arc::new(rocks::Rocks::open(&world.disk, path)?) as Arc<dyn Index>);
        Engine::with_index(&world, config, index, CommitterMode::Stepped)
    }

    /// Lets one reclaim interval pass.
    pub(super) fn tick(&self, engine: &Engine) {
        self.seconds.fetch_add(5, SeqCst);
        commit(engine);
    }

    fn check(&self, operation: &str) -> io::Result<()> {
        let failing = self.failing.lock();
        let found = failing.iter().find(|(name, _)| *name == operation);
        found.map_or(Ok(()), |(_, kind)| Err((*kind).into()))
    }
}

impl Clock for Host {
    fn now(&self) -> Time {
        Time::ZERO + Duration::from_secs(self.seconds.load(SeqCst))
    }

    fn wall(&self) -> Wall {
        Wall::default()
    }

    fn sleep_until(&self, _: Time) -> BoxFuture<'static, ()> {
        unreachable!("an engine has no timers")
    }
}

struct Inline;

impl world::Tasks for Inline {
    fn spawn(&self, name: &'static str, _: BoxFuture<'static, ()>) -> world::Task {
        unreachable!("an engine has no task {name}")
    }

    fn blocking(&self, work: Box<dyn FnOnce() + Send>) {
        work();
    }

    fn thread(&self, name: &'static str, _: Box<dyn FnOnce() + Send>) {
        unreachable!("a stepped engine has no thread {name}")
    }
}

struct HostDisk(Arc<dyn Disk>, Arc<Host>);

impl Disk for HostDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        let (file, host) = (self.0.open(path, mode)?, Arc::clone(&self.1));
        let is_extent = path.parent().unwrap().ends_with("extents");
        if is_extent {
            host.most_open_extents.fetch_max(host.open_extents.fetch_add(1, SeqCst) + 1, SeqCst);
        }
        Ok(Arc::new(HostFile { file, host, is_extent, unsynced: AtomicBool::new(false) }))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.0.create_dir_all(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<PathBuf>> {
        self.0.list(path)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.0.remove(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn sync_dir(&self, _: &Path) -> io::Result<()> {
        self.1.check("fsync of a directory")
    }

    fn exists(&self, path: &Path) -> bool {
        self.0.exists(path)
    }

    fn space(&self, path: &Path) -> io::Result<world::disk::Space> {
        self.1.check("statvfs")?;
        self.1.space.lock().map_or_else(|| self.0.space(path), Ok)
    }

    fn share(&self, path: &Path, group: u32, member: u32) -> io::Result<Box<dyn Sharers>> {
        self.0.share(path, group, member)
    }

    fn descriptor_limit(&self) -> usize {
        DESCRIPTOR_LIMIT
    }
}

/// Syncs are recorded but not performed, because these tests never lose power.
struct HostFile {
    file: Arc<dyn File>,
    host: Arc<Host>,
    is_extent: bool,
    unsynced: AtomicBool,
}

impl File for HostFile {
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        if self.is_extent {
            self.host.reads.fetch_add(1, SeqCst);
            let range = offset..offset + buffer.len() as u64;
            if self.host.bad_sector.lock().is_some_and(|at| range.contains(&at)) {
                return Err(io::Error::other("a bad sector"));
            }
        }
        self.file.read_exact_at(buffer, offset)
    }

    fn write_direct_at(&self, parts: &[&[u8]], offset: u64) -> io::Result<()> {
        self.unsynced.store(true, SeqCst);
        self.host.direct_bytes.fetch_add(parts.iter().map(|part| part.len() as u64).sum(), SeqCst);
        self.file.write_direct_at(parts, offset)
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.unsynced.store(true, SeqCst);
        self.file.write_all_at(bytes, offset)
    }

    fn sync(&self) -> io::Result<()> {
        self.unsynced.store(false, SeqCst);
        if self.is_extent && self.host.fail_sync.swap(false, SeqCst) {
            return Err(io::Error::other("a failed sync"));
        }
        self.host.check("fdatasync")
    }

    fn size(&self) -> io::Result<u64> {
        self.file.size()
    }

    fn allocated(&self) -> io::Result<u64> {
        self.file.allocated()
    }

    fn set_size(&self, size: u64) -> io::Result<()> {
        self.host.check("ftruncate").and_then(|()| self.file.set_size(size))
    }

    fn allocate(&self, offset: u64, length: u64) -> io::Result<()> {
        self.host.check("fallocate").and_then(|()| self.file.allocate(offset, length))
    }

    fn punch(&self, offset: u64, length: u64) -> io::Result<()> {
        if self.is_extent {
            self.host.punches.fetch_add(1, SeqCst);
            let hook = self.host.before_punch.lock().take();
            hook.into_iter().for_each(|hook| hook());
        }
        self.host.check("punch").and_then(|()| self.file.punch(offset, length))
    }

    fn lock(&self) -> io::Result<()> {
        self.host.check("flock").and_then(|()| self.file.lock())
    }
}

impl Drop for HostFile {
    fn drop(&mut self) {
        if self.is_extent {
            self.host.open_extents.fetch_sub(1, SeqCst);
            self.host.closed_unsynced.fetch_or(self.unsynced.load(SeqCst), SeqCst);
        }
    }
}
