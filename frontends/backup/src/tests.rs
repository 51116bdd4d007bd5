//! Backs up a model of a volume to storage in memory, in virtual time.

mod checkpoints;
mod content;
mod damage;
mod directory;
mod faults;
mod incomplete;
mod lineage;
mod repair;
mod spares;
mod storage;
mod volume;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use blockstore::{BLOCK, Offset, PAGE};
use parking_lot::Mutex;
use world::World;

use self::{
    storage::Storage,
    volume::{Pages, Volume},
};
use crate::{
    Backup, Created, Damage, Descent, Key, Meter, Origin, Place, PruneRequest, Pruned, Repository,
    Retention, TargetState, Verified,
    error::Result,
    format::{
        config::{Config, FIRST_VERSION, VERSION},
        names::CONFIG,
    },
    store::Store,
};

const KEY: &[u8] = b"the key of the tests";
const TIMEOUT: Duration = Duration::from_secs(30);

fn origin() -> Origin {
    Origin::new("main".into(), "one".into(), None)
}

fn keep_last(last: u32) -> PruneRequest {
    PruneRequest { retention: Retention { last, ..Retention::default() }, ..Default::default() }
}

/// A volume and its repository.
#[derive(Clone)]
struct Site {
    world: World,
    volume: Arc<Volume>,
    storage: Arc<Storage>,
    repository: Repository,
}

impl Site {
    async fn new(world: &World, seed: u64) -> Self {
        Self::of_version(world, seed, VERSION).await
    }

    /// With a repository that has no spares.
    async fn old(world: &World, seed: u64) -> Self {
        Self::of_version(world, seed, FIRST_VERSION).await
    }

    async fn of_version(world: &World, seed: u64, version: u32) -> Self {
        let storage = Arc::new(Storage::default());
        let config = Config::new(version, "00000000".into(), &Key::new(KEY)).encode();
        storage.objects.lock().insert(CONFIG.to_owned(), config.into());
        Self::on(world, Arc::new(Volume::new(seed)), storage).await
    }

    async fn on(world: &World, volume: Arc<Volume>, storage: Arc<Storage>) -> Self {
        let repository = open(world, &storage, KEY).await.unwrap();
        Self { world: world.clone(), volume, storage, repository }
    }

    /// Another process with the same volume and objects, and its own faults.
    async fn process(&self) -> Self {
        Self::on(&self.world, self.volume.clone(), self.storage.client()).await
    }

    /// An independent copy.
    async fn copy(&self) -> Self {
        let storage = Arc::new(Storage::default());
        *storage.objects.lock() = self.storage.objects.lock().clone();
        Self::on(&self.world, Arc::new(self.volume.copy()), storage).await
    }

    async fn create(&self) -> Result<Created> {
        self.create_with(false, &Meter::default()).await
    }

    async fn create_with(&self, is_full: bool, meter: &Meter) -> Result<Created> {
        let session = self.repository.begin_backup(origin(), is_full, Duration::ZERO).await?;
        let snapshot = self.volume.snapshot(self.world.clock.wall().seconds);
        let created = session.copy(self.volume.clone(), snapshot, meter).await;
        session.close().await;
        created
    }

    /// A backup with an ancestry, of a snapshot with the number `step` from `time`.
    async fn create_after(&self, descent: Descent, step: u32, time: i64) -> Backup {
        let session = self.repository.begin_backup(origin(), false, Duration::ZERO).await.unwrap();
        let (snapshot, meter) = ((self.volume.snapshot(time), step), Meter::default());
        let created =
            session.copy_with_descent(self.volume.clone(), snapshot, descent, &meter).await;
        session.close().await;
        created.unwrap().backup
    }

    async fn verify(&self, reads_data: bool) -> Verified {
        self.repository.verify(None, reads_data, &Meter::default()).await.unwrap()
    }

    async fn is_whole(&self, backup: &Backup) -> bool {
        let expected = self.volume.content_of(&backup.summary.snapshot);
        let current = self.repository.list().await.unwrap();
        let current = current.find(&backup.id.to_string()).unwrap();
        self.restore(current).await.is_ok_and(|pages| pages == *expected)
    }

    async fn prune(&self, request: &PruneRequest) -> Result<Pruned> {
        let session = self.repository.begin_prune(Duration::ZERO).await?;
        let pruned = session.prune(request, &Meter::default()).await;
        session.close().await;
        pruned
    }

    /// Makes `count` backups, with changes before each.
    async fn history(&self, count: usize) {
        for _ in 0..count {
            self.volume.change(12);
            self.create().await.unwrap();
        }
    }

    async fn restore(&self, backup: &Backup) -> Result<Pages> {
        let target = Arc::new(volume::Disk::default());
        let (state, meter) = (TargetState::default(), Meter::default());
        self.repository.restore(backup, state, target.clone(), &meter).await?;
        Ok(target.pages.lock().clone())
    }

    /// Returns the pages, and what is lost.
    async fn restore_with_losses(&self, backup: &Backup) -> (Pages, Damage) {
        let (target, meter) = (Arc::new(volume::Disk::default()), Meter::default());
        let state = TargetState { accepts_loss: true, ..Default::default() };
        let restored = self.repository.restore(backup, state, target.clone(), &meter).await;
        (target.pages.lock().clone(), restored.unwrap().lost)
    }

    /// Asserts that exactly the `lost` pages are missing from a restore, a check and a disk.
    async fn assert_lacks(&self, backup: &Backup, lost: &BTreeSet<u64>) {
        let content = self.volume.content_of(&backup.summary.snapshot);
        let mut expected = (*content).clone();
        expected.retain(|at, _| !lost.contains(at));
        let (pages, damage) = self.restore_with_losses(backup).await;
        let reported = damage.ranges.iter().flat_map(|it| it.clone().step_by(PAGE as usize));
        assert_eq!(reported.collect::<BTreeSet<_>>(), *lost);
        assert!(pages == expected);
        assert_eq!(self.restore(backup).await.is_ok(), lost.is_empty());
        let verified = self.repository.verify(Some(backup.id), true, &Meter::default()).await;
        assert_eq!(verified.unwrap().backups[0].damage, damage);
        let disk = self.repository.open_disk(backup).await.unwrap();
        for at in content.keys() {
            assert!(disk.read(Offset(*at), PAGE).await.ok().as_ref() == expected.get(at), "{at}");
        }
    }

    /// Asserts that every backup equals its snapshot, and returns them.
    async fn assert_intact(&self) -> Vec<Backup> {
        let listing = self.repository.list().await.unwrap();
        assert_eq!(listing.unreadable, []);
        for backup in &listing.backups {
            let expected = self.volume.content_of(&backup.summary.snapshot);
            assert!(self.restore(backup).await.unwrap() == *expected, "{backup:?} differs");
        }
        listing.backups
    }
}

async fn open(world: &World, storage: &Arc<Storage>, key: &[u8]) -> Result<Repository> {
    let store = Store::new(world, storage.clone(), &Place::new("memory", TIMEOUT));
    Repository::on_store(world, store, Key::new(key)).await
}

/// Reads each block of `expected` and its successor, once whole and once in part.
async fn assert_disk_equals(disk: &dyn blockstore::VirtualDisk, expected: &Pages) {
    let blocks: BTreeSet<u64> = expected.keys().map(|at| at / BLOCK * BLOCK).collect();
    for start in blocks {
        let bytes = volume::read(expected, start, 2 * BLOCK);
        assert!(disk.read(Offset(start), 2 * BLOCK).await.unwrap() == bytes, "block at {start}");
        assert_eq!(disk.read(Offset(start + 512), 1024).await.unwrap(), bytes[512..1536]);
    }
}

/// Counts the progress that a command reports.
#[derive(Default)]
struct Counted(Mutex<(u64, u64)>);

impl crate::Progress for Counted {
    fn begin(&self, _: crate::Step, total: u64) {
        self.0.lock().1 += total;
    }

    fn advance(&self, units: u64) {
        self.0.lock().0 += units;
    }
}
