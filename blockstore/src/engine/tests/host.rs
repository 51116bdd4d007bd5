//! The machine of an engine: a faulty disk whose extent files are observed, and a manual clock.

use std::{
    io,
    sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::SeqCst},
};

use world::{
    Time,
    testing::{Call, FakeClock, FaultyDisk, Operation},
};

use super::*;

/// With this limit an engine keeps [`OPEN_FILES`] extent files open.
const DESCRIPTOR_LIMIT: usize = 128;
pub(super) const OPEN_FILES: usize = 8;
/// The start of a chunk that counts as metadata.
pub(super) const METADATA: u64 = 1 << 44;

type Hook = Box<dyn FnOnce() + Send>;

pub(super) struct Host {
    clock: Arc<FakeClock>,
    pub(super) disk: Arc<FaultyDisk>,
    pub(super) extents: Arc<ExtentFiles>,
}

impl Default for Host {
    fn default() -> Self {
        let extents = Arc::new(ExtentFiles::default());
        let observer = Arc::clone(&extents);
        let disk = FaultyDisk::on(&World::real().disk);
        let clock = FakeClock::manual(Time::ZERO);
        let busy = Arc::clone(&clock);
        disk.intercept(move |call| {
            if call.operation == Operation::Sync {
                busy.advance(Duration::from_millis(observer.sync_millis.load(SeqCst)));
            }
            observer.observe(call)
        });
        disk.set_descriptor_limit(DESCRIPTOR_LIMIT);
        disk.skip_syncs();
        Self { clock, disk, extents }
    }
}

impl Host {
    /// An engine without threads, so that nothing happens between the calls of a test.
    pub(super) fn open(&self, world: &World, config: EngineConfig) -> Result<Engine, StoreError> {
        self.open_with(world, config, None)
    }

    pub(super) fn open_with(
        &self,
        world: &World,
        config: EngineConfig,
        fast_half: Option<PathBuf>,
    ) -> Result<Engine, StoreError> {
        let disk = self.disk.clone();
        let clock = self.clock.clone();
        let world = World { disk, clock, tasks: Arc::new(Inline), ..world.clone() };
        let index = |path: &Path| {
            Ok(Arc::new(rocks::Rocks::open(&world.disk, path, 16 << 20)?) as Arc<dyn Index>)
        };
        Engine::with_options(
            &world,
            config,
            &crate::EngineOptions {
                fast_half,
                index_cache: None,
                metadata: &[METADATA..METADATA + CHUNK, 1 << 50..1 << 51],
            },
            index,
            CommitterMode::Stepped,
        )
    }

    /// Lets one reclaim interval pass.
    pub(super) fn tick(&self, engine: &Engine) {
        self.clock.advance(Duration::from_secs(5));
        commit(engine);
    }
}

/// What happens to the extent files, and the faults that affect only them.
#[derive(Default)]
pub(super) struct ExtentFiles {
    pub(super) open: AtomicUsize,
    pub(super) most_open: AtomicUsize,
    /// The handles that were written to since their last sync.
    unsynced: Mutex<BTreeSet<u64>>,
    /// A file was closed between a write and its sync.
    pub(super) closed_unsynced: AtomicBool,
    pub(super) punches: AtomicU64,
    pub(super) reads: AtomicU64,
    pub(super) syncs: AtomicU64,
    /// How long each sync takes.
    pub(super) sync_millis: AtomicU64,
    /// The bytes written past the page cache.
    pub(super) direct_bytes: AtomicU64,
    /// Reads that include this offset fail.
    pub(super) bad_sector: Mutex<Option<u64>>,
    pub(super) before_punch: Mutex<Option<Hook>>,
    pub(super) before_allocation: Mutex<Option<Hook>>,
    /// The next sync fails.
    pub(super) fail_sync: AtomicBool,
}

impl ExtentFiles {
    fn observe(&self, call: &Call<'_>) -> io::Result<()> {
        if !call.path.parent().is_some_and(|dir| dir.ends_with("extents")) {
            return Ok(());
        }
        match call.operation {
            Operation::Open => {
                self.most_open.fetch_max(self.open.fetch_add(1, SeqCst) + 1, SeqCst);
            }
            Operation::Close => {
                self.open.fetch_sub(1, SeqCst);
                self.closed_unsynced.fetch_or(self.unsynced.lock().remove(&call.handle), SeqCst);
            }
            Operation::Read => {
                self.reads.fetch_add(1, SeqCst);
                if self.bad_sector.lock().is_some_and(|at| call.range.contains(&at)) {
                    return Err(io::Error::other("a bad sector"));
                }
            }
            Operation::Write => {
                self.unsynced.lock().insert(call.handle);
            }
            Operation::DirectWrite => {
                self.unsynced.lock().insert(call.handle);
                self.direct_bytes.fetch_add(call.range.end - call.range.start, SeqCst);
            }
            Operation::Sync => {
                self.syncs.fetch_add(1, SeqCst);
                self.unsynced.lock().remove(&call.handle);
                if self.fail_sync.swap(false, SeqCst) {
                    return Err(io::Error::other("a failed sync"));
                }
            }
            Operation::Punch => {
                self.punches.fetch_add(1, SeqCst);
                let hook = self.before_punch.lock().take();
                hook.into_iter().for_each(|hook| hook());
            }
            Operation::Allocate => {
                let hook = self.before_allocation.lock().take();
                hook.into_iter().for_each(|hook| hook());
            }
            _ => {}
        }
        Ok(())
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
