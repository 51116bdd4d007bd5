//! Test fixtures: an in-memory volume, its mounts, and wrappers that inject faults.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use blockstore::{
    CHUNK, Durability, Error as DiskError, Fence, Offset, Space, SpaceRequest, Traffic,
    VirtualDisk, testing::MemoryDisk,
};
use bytes::Bytes;
use fs::{
    Caller, Config, Entry, Error, Fs, InodeNo, KernelCache, Lookup, Node, Recovery,
    layout::geometry::{JOURNAL_SLOTS, journal_start},
    mkfs,
};
use lockservice::{Clerk, Holder, Locks, Mode, Span, testing::LocalLocks};
use parking_lot::Mutex;
use rand_xoshiro::{
    SplitMix64,
    rand_core::{Rng as _, SeedableRng as _},
};
use tokio::sync::{Semaphore, watch};
use world::{
    Time, World,
    testing::{DEADLINE, test_world},
};

pub(crate) const ROOT: InodeNo = InodeNo::ROOT;
pub(crate) const ME: Caller = Caller { uid: 1000, gid: 100, umask: 0 };

/// A volume and its lock service.
pub(crate) struct Volume {
    pub world: World,
    pub disk: MemoryDisk,
    pub locks: LocalLocks,
}

/// Creates a volume and two mounts of it.
pub(crate) async fn two() -> (Volume, Mount, Mount) {
    let volume = Volume::new().await;
    let (a, b) = (volume.mount().await, volume.mount().await);
    (volume, a, b)
}

/// As [`two`], for tests of locks: reading the first mount's changes moves their locks.
pub(crate) async fn two_without_loans() -> (Volume, Mount, Mount) {
    let volume = Volume::new().await;
    let (a, b) = (volume.mount_without_loans().await, volume.mount().await);
    (volume, a, b)
}

/// Closes both mounts and runs fsck.
pub(crate) async fn close(volume: Volume, a: Mount, b: Mount) {
    a.fs.close().await.unwrap();
    b.fs.close().await.unwrap();
    volume.check().await;
}

/// A mount.
pub(crate) struct Mount {
    pub fs: Arc<Fs>,
    pub clerk: Arc<Clerk>,
    pub disk: Arc<dyn VirtualDisk>,
}

impl Volume {
    pub(crate) async fn new() -> Self {
        Self::on(MemoryDisk::new()).await
    }

    /// Uses `disk`, which may be formatted already, with a new lock service.
    pub(crate) async fn on(disk: MemoryDisk) -> Self {
        Self::in_world(test_world(), disk).await
    }

    pub(crate) async fn in_world(world: World, disk: MemoryDisk) -> Self {
        let root = mkfs::Root { uid: 0, gid: 0, mode: 0o755 };
        let format: Arc<dyn VirtualDisk> = disk.open(Fence(u64::MAX));
        mkfs::format(&world, &format, root).await.unwrap();
        let locks = LocalLocks::new(world.clone());
        Self { world, disk, locks }
    }

    pub(crate) async fn mount(&self) -> Mount {
        self.mount_with(default_config()).await
    }

    pub(crate) async fn mount_with(&self, config: Config) -> Mount {
        let clerk = self.locks.open("test").await.unwrap();
        let disk = self.disk.open(Fence(clerk.session().0));
        self.start(clerk, disk, config).await
    }

    /// A mount that takes a lock for everything that it reads, and lends nothing.
    pub(crate) async fn mount_without_loans(&self) -> Mount {
        let clerk = self.locks.open("test").await.unwrap();
        let disk = self.disk.open(Fence(clerk.session().0));
        let mount = self.unattached(clerk, disk, default_config());
        mount.fs.disable_loans();
        self.attach(mount).await
    }

    /// Mounts on a [`FaultyDisk`] disk that hides `reserve` bytes of free space and lets `discards`
    /// discards proceed.
    pub(crate) async fn mount_faulty(
        &self,
        reserve: u64,
        discards: usize,
    ) -> (Mount, Arc<FaultyDisk>) {
        let clerk = self.locks.open("faulty").await.unwrap();
        let faulty_disk = self.faulty_disk(&clerk, reserve, discards);
        let disk = Arc::clone(&faulty_disk);
        (self.start(clerk, disk, default_config()).await, faulty_disk)
    }

    /// Mounts with `config` on a [`FaultyDisk`] disk that starts without faults.
    pub(crate) async fn mount_faulty_with(&self, config: Config) -> (Mount, Arc<FaultyDisk>) {
        let clerk = self.locks.open("faulty").await.unwrap();
        let faulty_disk = self.faulty_disk(&clerk, 0, Semaphore::MAX_PERMITS);
        let disk = Arc::clone(&faulty_disk);
        (self.start(clerk, disk, config).await, faulty_disk)
    }

    pub(crate) fn faulty_disk(
        &self,
        clerk: &Clerk,
        reserve: u64,
        discards: usize,
    ) -> Arc<FaultyDisk> {
        Arc::new(FaultyDisk {
            disk: self.disk.open(Fence(clerk.session().0)),
            discards_started: watch::Sender::new(0),
            discard_permits: Semaphore::new(discards),
            reads: Semaphore::new(Semaphore::MAX_PERMITS),
            read_replies: tokio::sync::Mutex::default(),
            flush_replies: tokio::sync::Mutex::default(),
            writes: Semaphore::new(Semaphore::MAX_PERMITS),
            chains: tokio::sync::RwLock::default(),
            stalled_requests: watch::Sender::new(0),
            reserve,
            space_requests: watch::Sender::new(0),
            rejects_data: false.into(),
            rejects_flushes: false.into(),
            rejected_flushes: watch::Sender::new(0),
            full: false.into(),
            exhausted: false.into(),
            broken: false.into(),
            rejects_trims: false.into(),
            delays_next_data: Mutex::default(),
            in_flight: Arc::default(),
            slow_chains: Mutex::default(),
        })
    }

    /// Mounts with a [`DelayingHolder`] holder, which delays the completion of revocations.
    pub(crate) async fn mount_delaying(&self) -> (Mount, Arc<DelayingHolder>) {
        let clerk = self.locks.open("delaying").await.unwrap();
        let disk = self.disk.open(Fence(clerk.session().0));
        let mount = self.unattached(clerk, disk, default_config());
        let holder = Arc::new(DelayingHolder {
            fs: Arc::clone(&mount.fs),
            revocations: watch::Sender::new(0),
            permits: Semaphore::new(0),
        });
        mount.clerk.attach(Arc::clone(&holder) as _, None);
        mount.fs.start().await.unwrap();
        (mount, holder)
    }

    fn unattached(&self, clerk: Arc<Clerk>, disk: Arc<dyn VirtualDisk>, config: Config) -> Mount {
        let fs = Fs::new(self.world.clone(), Arc::clone(&disk), Arc::clone(&clerk) as _, config);
        Mount { fs, clerk, disk }
    }

    pub(crate) async fn start(
        &self,
        clerk: Arc<Clerk>,
        disk: Arc<dyn VirtualDisk>,
        config: Config,
    ) -> Mount {
        self.attach(self.unattached(clerk, disk, config)).await
    }

    async fn attach(&self, mount: Mount) -> Mount {
        let recovery = Recovery::new(self.world.clone(), Arc::clone(&mount.disk));
        mount.clerk.attach(Arc::clone(&mount.fs) as _, Some(recovery));
        mount.fs.start().await.unwrap();
        mount
    }

    /// Asserts that fsck has no findings.
    pub(crate) async fn check(&self) {
        let disk: Arc<dyn VirtualDisk> = self.disk.open(Fence(u64::MAX));
        let report = fs::check::check(disk, None).await.unwrap();
        assert!(report.findings.is_empty(), "{report:#?}");
    }
}

impl Mount {
    pub(crate) async fn find(&self, parent: InodeNo, name: &str) -> Option<Entry> {
        match self.fs.lookup(parent, name.as_bytes()).await.unwrap() {
            Lookup::Found(entry) => Some(entry),
            Lookup::Absent { .. } => None,
        }
    }

    pub(crate) async fn dir(&self, parent: InodeNo, name: &str) -> InodeNo {
        let node = Node::directory(0o755);
        self.fs.make(parent, name.as_bytes(), node, ME).await.unwrap().attributes.ino
    }

    /// Creates a file with `content` and closes it.
    pub(crate) async fn file(&self, parent: InodeNo, name: &str, content: &[u8]) -> InodeNo {
        let entry = self.fs.create(parent, name.as_bytes(), 0o644, ME).await.unwrap();
        let ino = entry.attributes.ino;
        self.fs.write(ino, 0, Bytes::copy_from_slice(content)).await.unwrap();
        self.fs.release(ino);
        ino
    }

    /// Leaves journal slot 0 as a mount of an earlier release has it, so that the recovery of this
    /// mount marks its space segments as dirty.
    pub(crate) async fn erase_write_intents(&self) {
        let (at, zeros) = (Offset(journal_start(0).0 + 512), Bytes::from(vec![0; 3584]));
        self.disk.write(at, vec![zeros], Durability::Now).await.unwrap();
    }

    pub(crate) async fn content(&self, ino: InodeNo) -> Vec<u8> {
        fs::path::read_range(&self.fs, ino, 0, u64::MAX).await.unwrap()
    }

    pub(crate) async fn names(&self, dir: InodeNo) -> Vec<String> {
        let mut names = Vec::new();
        let mut cookie = 0;
        loop {
            let batch = self.fs.readdir(dir, cookie, 100, false).await.unwrap();
            let Some(last) = batch.last() else { break };
            cookie = last.cookie;
            names.extend(batch.iter().map(|e| String::from_utf8(e.name.to_vec()).unwrap()));
        }
        names.sort();
        names.retain(|name| name != "." && name != "..");
        names
    }
}

/// Sits between a file system and its clerk, and delays reporting that a revocation is complete.
pub(crate) struct DelayingHolder {
    fs: Arc<Fs>,
    /// The number of revocations that the file system has completed.
    pub revocations: watch::Sender<u32>,
    /// Each permit lets one revocation return to the clerk.
    pub permits: Semaphore,
}

#[async_trait]
impl Holder for DelayingHolder {
    async fn revoke(&self, span: Span, keep: Option<Mode>) {
        self.fs.revoke(span, keep).await;
        self.revocations.send_modify(|revocations| *revocations += 1);
        self.permits.acquire().await.unwrap().forget();
    }
    fn expired(&self) {
        self.fs.expired();
    }
}

/// A disk that can block or fail requests.
pub(crate) struct FaultyDisk {
    disk: Arc<dyn VirtualDisk>,
    /// The number of discards that have started.
    pub discards_started: watch::Sender<u32>,
    /// Each permit lets one discard proceed.
    pub discard_permits: Semaphore,
    /// Each permit lets one read proceed.
    pub reads: Semaphore,
    /// While this is locked, completed reads do not return.
    pub read_replies: tokio::sync::Mutex<()>,
    /// While this is locked, completed flushes do not return.
    pub flush_replies: tokio::sync::Mutex<()>,
    /// Each permit lets one write proceed.
    pub writes: Semaphore,
    /// While this is locked for writing, discards and all writes outside the journals wait.
    pub chains: tokio::sync::RwLock<()>,
    /// The number of requests that have found `chains` locked.
    pub stalled_requests: watch::Sender<u32>,
    /// Free space that the disk hides, like the servers' reserve for journals and metadata.
    reserve: u64,
    pub space_requests: watch::Sender<u32>,
    /// While set, all writes of file data fail with `NoSpace`.
    pub rejects_data: AtomicBool,
    /// While set, flushes take effect but fail with `NoSpace`.
    pub rejects_flushes: AtomicBool,
    /// The number of flushes that have failed so.
    pub rejected_flushes: watch::Sender<u32>,
    /// While set, the disk acts like full servers: only durable writes, which use the reserve,
    /// succeed.
    pub full: AtomicBool,
    /// While set, the servers' reserve is gone too, so all writes fail with `NoSpace`.
    pub exhausted: AtomicBool,
    /// While set, all writes fail with an error that is not retried.
    pub broken: AtomicBool,
    /// While set, writes of the first journal's header time out without effect.
    pub rejects_trims: AtomicBool,
    /// The next write of file data takes a second in this world, and continues if its caller is gone.
    pub delays_next_data: Mutex<Option<World>>,
    /// Held by that write.
    in_flight: Arc<tokio::sync::Mutex<()>>,
    /// If set, limits the speed of writes.
    pub slow_chains: Mutex<Option<SlowChains>>,
}

/// A cluster that is so large that each chunk has a chain of its own.
pub(crate) struct SlowChains {
    pub world: World,
    pub bytes_per_second: u64,
    /// When the chain of each chunk will have finished its writes.
    pub idle_at: BTreeMap<u64, Time>,
}

impl SlowChains {
    fn write(&mut self, at: Offset, data: &[Bytes]) -> impl Future<Output = ()> + use<> {
        let length: u64 = data.iter().map(|piece| piece.len() as u64).sum();
        let idle_at = self.idle_at.entry(at.0 / CHUNK).or_default();
        *idle_at = self.world.clock.now().max(*idle_at)
            + Duration::from_micros(length * 1_000_000 / self.bytes_per_second);
        self.world.clock.sleep_until(*idle_at)
    }
}

impl FaultyDisk {
    async fn wait_for_chain(&self, at: Offset) {
        let is_journal = (journal_start(0)..journal_start(JOURNAL_SLOTS)).contains(&at);
        if !is_journal && self.chains.try_read().is_err() {
            self.stalled_requests.send_modify(|count| *count += 1);
            drop(self.chains.read().await);
        }
    }
}

#[async_trait]
impl VirtualDisk for FaultyDisk {
    async fn read(&self, at: Offset, length: u64) -> Result<Bytes, DiskError> {
        self.reads.acquire().await.unwrap().forget();
        let read = self.disk.read(at, length).await;
        drop(self.read_replies.lock().await);
        read
    }
    async fn write(&self, at: Offset, data: Vec<Bytes>, when: Durability) -> Result<(), DiskError> {
        self.writes.acquire().await.unwrap().forget();
        self.wait_for_chain(at).await;
        let transfer = self.slow_chains.lock().as_mut().map(|chains| chains.write(at, &data));
        if let Some(transfer) = transfer {
            transfer.await;
        }
        if self.broken.load(Ordering::SeqCst) {
            return Err(DiskError::Invalid("injected"));
        }
        if self.rejects_trims.load(Ordering::SeqCst) && at == journal_start(0) {
            return Err(DiskError::Unreachable);
        }
        let is_data = (32..64).contains(&(at.0 >> 57));
        let delayed = self.delays_next_data.lock().take_if(|_| is_data);
        if let Some(world) = delayed {
            let (disk, guard) = (self.disk.clone(), self.in_flight.clone().lock_owned().await);
            let clock = world.clock.clone();
            world.spawn("delayed write", async move {
                clock.sleep(Duration::from_secs(1)).await;
                disk.write(at, data, when).await.unwrap();
                drop(guard);
            });
            drop(self.in_flight.lock().await);
            return Ok(());
        }
        if self.rejects_data.load(Ordering::SeqCst) && is_data {
            return Err(DiskError::NoSpace);
        }
        if self.exhausted.load(Ordering::SeqCst)
            || self.full.load(Ordering::SeqCst) && when != Durability::Now
        {
            return Err(DiskError::NoSpace);
        }
        self.disk.write(at, data, when).await
    }
    async fn discard(&self, at: Offset, length: u64) -> Result<(), DiskError> {
        self.discards_started.send_modify(|discards_started| *discards_started += 1);
        self.discard_permits.acquire().await.unwrap().forget();
        self.wait_for_chain(at).await;
        self.disk.discard(at, length).await
    }
    async fn flush(&self) -> Result<(), DiskError> {
        drop(self.in_flight.lock().await);
        let flushed = self.disk.flush().await;
        drop(self.flush_replies.lock().await);
        if self.rejects_flushes.load(Ordering::SeqCst) {
            self.rejected_flushes.send_modify(|count| *count += 1);
            return Err(DiskError::NoSpace);
        }
        flushed
    }
    async fn fence(&self, dead: Fence) -> Result<(), DiskError> {
        self.disk.fence(dead).await
    }
    async fn space(&self) -> Result<Space, DiskError> {
        let space = self.disk.space().await?;
        Ok(Space { free: space.free.saturating_sub(self.reserve), ..space })
    }
    async fn reserve(&self, request: SpaceRequest) -> Result<u64, DiskError> {
        self.space_requests.send_modify(|count| *count += 1);
        if self.full.load(Ordering::SeqCst) {
            return Ok(0);
        }
        let [holds, least, most] =
            [request.holds, request.least, request.most].map(|x| x + self.reserve);
        let granted = self.disk.reserve(SpaceRequest { holds, least, most, ..request }).await?;
        Ok(granted.saturating_sub(self.reserve))
    }
    fn traffic(&self) -> Traffic {
        self.disk.traffic()
    }

    async fn has_snapshots(&self) -> Result<bool, blockstore::Error> {
        Ok(false)
    }
}

/// A kernel cache that records invalidations.
#[derive(Default)]
pub(crate) struct RecordingKernel(pub Mutex<Vec<(InodeNo, &'static str)>>);

#[async_trait]
impl KernelCache for RecordingKernel {
    async fn drop_pages(&self, ino: InodeNo, _size: fs::CurrentSize<'_>) {
        self.0.lock().push((ino, "pages"));
    }
    async fn drop_names(&self, directory: InodeNo) {
        self.0.lock().push((directory, "names"));
    }
    async fn drop_all(&self) {}
}

/// A kernel cache that takes this long to drop the pages of a file.
pub(crate) struct SlowPages(pub World, pub Duration);

#[async_trait]
impl KernelCache for SlowPages {
    async fn drop_pages(&self, _: InodeNo, _: fs::CurrentSize<'_>) {
        self.0.clock.sleep(self.1).await;
    }
    async fn drop_names(&self, _: InodeNo) {}
    async fn drop_all(&self) {}
}

/// A seeded random number generator.
pub(crate) struct Rng(SplitMix64);

impl Rng {
    pub(crate) fn new(seed: u64) -> Self {
        Self(SplitMix64::seed_from_u64(seed))
    }

    /// A number in `0..end`.
    pub(crate) fn below(&mut self, end: u64) -> u64 {
        self.0.next_u64() % end
    }
}

/// For a test on real threads, whose calls must outlast a stall of the machine.
pub(crate) fn patient_config() -> Config {
    Config { patience: DEADLINE, ..Config::default() }
}

fn default_config() -> Config {
    Config { patience: Duration::from_secs(10), ..Config::default() }
}

pub(crate) fn errno<T: std::fmt::Debug>(result: Result<T, Error>) -> i32 {
    result.unwrap_err().errno()
}
