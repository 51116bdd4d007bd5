//! An in-memory disk and lock table, with mounts that can crash.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use blockstore::{Fence, VirtualDisk, testing::MemoryDisk};
use fs::{
    Config, Fs, Recovery,
    check::{Finding, check},
    mkfs::{Root, format},
};
use lockservice::{Clerk, Locks, testing::LocalLocks};
use parking_lot::Mutex;
use world::{
    World,
    testing::{seeded, test_world},
};

use crate::slow_disk::{Device, SlowDisk};

pub(crate) struct Cluster {
    world: World,
    pub(crate) disk: MemoryDisk,
    locks: LocalLocks,
    sessions: Sessions,
    /// Chooses the configuration of the mounts.
    pub(crate) seed: u64,
    /// Limits the bandwidth of the disk.
    pub(crate) device: Option<Arc<Device>>,
    /// Without loans, whatever another mount has seen survives a crash.
    pub(crate) uses_loans: bool,
}

/// Abandons the mounts that a test has not closed. Each would keep itself and the runtime alive.
#[derive(Default)]
struct Sessions(Mutex<Vec<Weak<Clerk>>>);

impl Drop for Sessions {
    fn drop(&mut self) {
        self.0.get_mut().iter().filter_map(Weak::upgrade).for_each(|clerk| clerk.abandon());
    }
}

/// A mounted file system.
pub(crate) struct Mount {
    pub(crate) fs: Arc<Fs>,
    clerk: Arc<Clerk>,
}

impl Cluster {
    pub(crate) async fn new(seed: u64) -> Self {
        Self::in_world(seeded(test_world(), seed), seed).await
    }

    /// A cluster whose disk has limited bandwidth.
    pub(crate) async fn slow(world: World, bytes_per_second: u64) -> Self {
        let device = Some(Arc::new(Device::new(world.clone(), bytes_per_second)));
        Self { device, ..Self::in_world(world, 0).await }
    }

    pub(crate) async fn in_world(world: World, seed: u64) -> Self {
        let disk = MemoryDisk::new();
        let handle: Arc<dyn VirtualDisk> = disk.open(Fence(0));
        let root = Root { uid: 0, gid: 0, mode: 0o755 };
        format(&world, &handle, root).await.unwrap();
        let locks = LocalLocks::new(world.clone());
        Self {
            world,
            disk,
            locks,
            sessions: Sessions::default(),
            seed,
            device: None,
            uses_loans: true,
        }
    }

    pub(crate) async fn mount(&self, owner: &str) -> Mount {
        self.mount_with(owner, Duration::from_secs(15)).await
    }

    /// A mount whose operations time out after `timeout`.
    pub(crate) async fn mount_with(&self, owner: &str, timeout: Duration) -> Mount {
        let mut config = Config { patience: timeout, ..Config::default() };
        // Some seeds get a cache so small that it evicts clean pages and writes dirty ones early.
        // Some commit the journal constantly.
        config.cache_bytes = [512 << 10, 2 << 20, 64 << 20, 64 << 20][self.seed as usize % 4];
        if self.seed % 8 > 3 {
            config.log_push_after = Duration::from_millis(2);
        }
        self.mount_configured(owner, config).await
    }

    pub(crate) async fn mount_configured(&self, owner: &str, config: Config) -> Mount {
        let clerk = self.locks.open(owner).await.unwrap();
        self.sessions.0.lock().push(Arc::downgrade(&clerk));
        let mut disk: Arc<dyn VirtualDisk> = self.disk.open(Fence(clerk.session().0));
        if let Some(device) = self.device.clone() {
            disk = Arc::new(SlowDisk { device, disk });
        }
        let fs = Fs::new(self.world.clone(), Arc::clone(&disk), Arc::clone(&clerk) as _, config);
        if !self.uses_loans {
            fs.disable_loans();
        }
        let recovery = Recovery::new(self.world.clone(), disk);
        clerk.attach(Arc::clone(&fs) as _, Some(recovery as _));
        fs.start().await.unwrap();
        Mount { fs, clerk }
    }

    /// Crashes all `mounts`. With a `power_loss` seed, the disk also loses power and keeps a random
    /// part of its unflushed writes. Returns a new mount, which recovers the dead ones.
    pub(crate) async fn crash(&self, mounts: Vec<Mount>, power_loss: Option<u64>) -> Mount {
        for mount in &mounts {
            // Fence the session, so that tasks of the crashed mount have no further effect.
            self.disk.fence(Fence(mount.clerk.session().0));
        }
        match power_loss {
            Some(seed) => self.disk.crash(seed),
            None => self.disk.reconnect(),
        }
        for mount in &mounts {
            self.locks.kill(mount.clerk.session()).await.unwrap();
        }
        drop(mounts);
        self.mount("next").await
    }

    /// Asserts that the volume passes fsck without leaks. Unfinished truncations are allowed.
    pub(crate) async fn check(&self) {
        let report = check(self.disk.open(Fence(0)), None).await.unwrap();
        let bad = report.findings.iter().filter(|f| !matches!(f, Finding::RunPastEnd { .. }));
        let findings: Vec<String> = bad.map(Finding::to_string).collect();
        assert!(findings.is_empty(), "fsck: {findings:#?}");
    }
}
