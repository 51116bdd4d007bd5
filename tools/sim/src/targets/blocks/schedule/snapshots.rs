//! The snapshots of a schedule. One client takes and deletes snapshots of the volume that the workers
//! write. Another has a volume of its own, which it also reverts and clones, and whose content it
//! knows exactly.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use blockstore::{
    BLOCK, CHUNK, Durability, Error, Fence, Offset, PAGE, VirtualDisk as _,
    client::{Client, ClientConfig},
    ids::Volume,
    map::{MAIN, MapClient, MapError},
    protocol::service::Dial,
    snapshot::{Catalog, Command, Snapshot, VolumeCommand},
};
use bytes::Bytes;
use parking_lot::Mutex;
use world::{Clock, World};

use super::{Shared, now, worker::check_strong_read};
use crate::runtime::rng::Rng;

/// The invariant's name in reports.
pub(crate) const UNCHANGED: &str = "B8 a snapshot never changes";
/// The invariant's name in reports.
pub(crate) const COLLECTED: &str = "blocks that no view reads are deleted";

/// The volume of the client that reverts.
pub(super) const OWN_VOLUME: Volume = Volume(2);
/// The starts of the regions that this client changes: two chunks, and the boundary of a third.
const REGIONS: [u64; 3] = [0, 5 * CHUNK + BLOCK, 8 * CHUNK - BLOCK];
const REGION_BYTES: u64 = 3 * BLOCK;
const SECTOR: u64 = 512;
/// The most snapshots that a client keeps.
const MAX_SNAPSHOTS: usize = 4;
/// The most clones that a client keeps.
const MAX_CLONES: usize = 2;
/// The first session number. No schedule fences these sessions.
const FIRST_SESSION: u64 = 1 << 40;
const TIMEOUT: Duration = Duration::from_secs(600);
const RETRY_INTERVAL: Duration = Duration::from_millis(300);

/// The value in each sector; absent for zeros.
type Image = BTreeMap<u64, u64>;

/// The client's first volume or a clone, and what is known of its content.
struct Writable {
    volume: Volume,
    disk: Arc<Client>,
    image: Image,
    snapshots: Vec<Taken>,
}

/// A complete snapshot, and what is known of its content.
struct Taken {
    id: u32,
    disk: Arc<Client>,
    /// The true times at which the snapshot was begun and completed.
    interval: (Duration, Duration),
    image: Image,
}

/// A client that takes snapshots of one volume.
pub(super) struct Snapshotter {
    pub(super) world: World,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) shared: Arc<Mutex<Shared>>,
    pub(super) map: MapClient,
    pub(super) dial: Arc<dyn Dial>,
    pub(super) rng: Rng,
    pub(super) volume: Volume,
}

impl Snapshotter {
    /// Works until the schedule stops, checks all snapshots, and deletes them.
    pub(super) async fn work(mut self) {
        self.shared.lock().in_flight += 1;
        let mut all = vec![self.open_writable(self.volume, Image::new()).await];
        for step in 1.. {
            self.world.clock.sleep(self.rng.millis(0, 100)).await;
            if self.shared.lock().stop {
                break;
            }
            let some = self.rng.pick(all.len());
            let clone = self.step(&mut all[some], step).await;
            all.extend(clone);
            if all.len() > 1 + MAX_CLONES {
                let clone = all.remove(1 + self.rng.pick(MAX_CLONES));
                self.compare(&clone.disk, &clone.image).await;
                self.delete_volume(clone.volume).await;
            }
        }
        for Writable { volume, disk, image, snapshots } in &mut all {
            for snapshot in snapshots {
                self.check_snapshot(snapshot).await;
                self.delete(*volume, snapshot.id).await;
            }
            if self.volume == OWN_VOLUME {
                self.compare(disk, image).await;
            }
        }
        if self.volume == OWN_VOLUME {
            // A delayed duplicate of a command may have made a clone again.
            let catalog = self.retry(|| self.map.catalog(self.world.clock.now() + TIMEOUT)).await;
            for clone in catalog.named_volumes() {
                self.delete_volume(clone.handle).await;
            }
            self.retry(|| all[0].disk.discard(Offset(0), u64::MAX - (PAGE - 1))).await;
            self.retry(|| all[0].disk.flush()).await;
        }
        self.shared.lock().in_flight -= 1;
    }

    /// Takes one random step. Returns the clone that the step has made.
    async fn step(&mut self, writable: &mut Writable, step: u64) -> Option<Writable> {
        let (volume, some) = (writable.volume, self.rng.pick(writable.snapshots.len().max(1)));
        let Writable { disk, image, snapshots, .. } = writable;
        match (self.rng.between(0, 100), self.volume == OWN_VOLUME, snapshots.get_mut(some)) {
            (0..10, ..) => snapshots.push(self.take((volume, disk), step, image).await),
            (10..15, _, Some(_)) => self.delete(volume, snapshots.remove(some).id).await,
            (15..35, _, Some(snapshot)) => self.check_snapshot(snapshot).await,
            (35..40, true, Some(snapshot)) => {
                return Some(self.make_clone(volume, step, snapshot).await);
            }
            (40..44, true, Some(snapshot)) => {
                self.revert((volume, disk), step, snapshot.id).await;
                image.clone_from(&snapshot.image);
            }
            (44..60, true, _) => self.compare(disk, image).await,
            (60.., true, _) => self.change(disk, step, image).await,
            _ => {}
        }
        if snapshots.len() > MAX_SNAPSHOTS {
            self.delete(volume, snapshots.remove(some).id).await;
        }
        None
    }

    /// Repeats a request until it succeeds. A failed attempt is never in flight afterwards, because
    /// no fault lasts as long as the timeout.
    async fn retry<T, E, F: Future<Output = Result<T, E>>>(&self, request: impl Fn() -> F) -> T {
        loop {
            if let Ok(reply) = request().await {
                return reply;
            }
            self.world.clock.sleep(RETRY_INTERVAL).await;
        }
    }

    async fn open(&self, volume: Volume) -> Arc<Client> {
        let defaults = ClientConfig::new(Fence(FIRST_SESSION));
        let config = ClientConfig { volume, deadline: TIMEOUT, ..defaults };
        let open =
            || Client::open(&self.world, self.map.clone(), self.dial.clone(), config.clone());
        self.retry(open).await
    }

    async fn open_writable(&self, volume: Volume, image: Image) -> Writable {
        Writable { volume, disk: self.open(volume).await, image, snapshots: Vec::new() }
    }

    async fn try_command(
        &self,
        volume: Volume,
        command: Command,
    ) -> Result<Arc<Catalog>, MapError> {
        self.map.snapshot(volume, command, self.world.clock.now() + TIMEOUT).await
    }

    async fn command(&self, volume: Volume, command: Command) -> Arc<Catalog> {
        self.shared.lock().log(now(&*self.clock), || format!("{volume:?}: {command:?}"));
        self.retry(|| self.try_command(volume, command.clone())).await
    }

    async fn take(&self, (volume, disk): (Volume, &Client), step: u64, image: &Image) -> Taken {
        let (session, name) = (Fence(FIRST_SESSION + step), step.to_string());
        self.retry(|| disk.flush()).await;
        loop {
            let began = now(&*self.clock);
            let begin = Command::Begin { session, name: name.clone(), period: None, created: 0 };
            let catalog = self.command(volume, begin).await;
            let begun = catalog.snapshots(volume).iter().find(|it| it.name == name);
            // A delayed duplicate of an earlier command can replace the snapshot.
            let Some(&Snapshot { id, handle, .. }) = begun else { continue };
            self.retry(|| disk.sync_catalog(&catalog)).await;
            if self.try_command(volume, Command::Complete { session, id }).await.is_ok() {
                let interval = (began, now(&*self.clock));
                self.shared.lock().report.count("snapshots", 1);
                return Taken { id, disk: self.open(handle).await, interval, image: image.clone() };
            }
            self.delete(volume, id).await;
        }
    }

    async fn delete(&self, volume: Volume, id: u32) {
        self.command(volume, Command::Delete { id }).await;
    }

    async fn make_clone(&self, source: Volume, step: u64, snapshot: &Taken) -> Writable {
        let name = step.to_string();
        let clone =
            VolumeCommand::Clone { request: step, name: name.clone(), snapshot: snapshot.id };
        let catalog = self.command(source, Command::Volume(clone)).await;
        let clone = catalog.find_volume(&name).expect("only this client deletes its clones");
        self.shared.lock().report.count("clones", 1);
        self.open_writable(clone.handle, snapshot.image.clone()).await
    }

    async fn delete_volume(&self, volume: Volume) {
        let delete = VolumeCommand::Delete { session: Fence(FIRST_SESSION), with_snapshots: true };
        self.command(volume, Command::Volume(delete)).await;
    }

    async fn revert(&self, (volume, disk): (Volume, &Client), step: u64, id: u32) {
        self.retry(|| disk.flush()).await;
        let revert = || async {
            let revision = self.map.catalog(self.world.clock.now() + TIMEOUT).await?.revision();
            let session = Fence(FIRST_SESSION + step);
            self.try_command(volume, Command::Revert { session, id, revision }).await
        };
        let catalog = self.retry(revert).await;
        self.retry(|| disk.sync_catalog(&catalog)).await;
        let mut shared = self.shared.lock();
        shared.log(now(&*self.clock), || format!("reverted to snapshot {id}"));
        shared.report.count("reverts", 1);
    }

    /// Writes `value` to a range, or discards one.
    async fn change(&mut self, disk: &Client, value: u64, image: &mut Image) {
        let is_discard = self.rng.chance(30);
        let unit = [if is_discard { PAGE } else { SECTOR }, PAGE, BLOCK][self.rng.pick(3)];
        let first = self.rng.between(0, REGION_BYTES / unit);
        let most = if self.rng.chance(50) { 1 } else { REGION_BYTES / unit - first };
        let at = REGIONS[self.rng.pick(REGIONS.len())] + first * unit;
        let length = self.rng.between(1, most + 1) * unit;
        self.shared.lock().log(now(&*self.clock), || {
            format!("own volume: {length} bytes at {at} become {value}, discard: {is_discard}")
        });
        if is_discard {
            image.retain(|sector, _| !(at..at + length).contains(sector));
            return self.retry(|| disk.discard(Offset(at), length)).await;
        }
        image.extend((at..at + length).step_by(SECTOR as usize).map(|sector| (sector, value)));
        let bytes = Bytes::from(value.to_le_bytes().repeat(length as usize / 8));
        let when = if self.rng.chance(20) { Durability::Now } else { Durability::Later };
        self.retry(|| disk.write(Offset(at), vec![bytes.clone()], when)).await;
    }

    /// Reads a range; `None` if every copy is damaged.
    async fn read(&self, disk: &Client, at: u64, length: u64) -> Option<Bytes> {
        match disk.read(Offset(at), length).await {
            Ok(bytes) => return Some(bytes),
            Err(Error::Damaged { .. }) => {}
            Err(error) => self.shared.lock().report_violation(UNCHANGED, error.to_string()),
        }
        None
    }

    /// Compares a view of the own volume with its image.
    async fn compare(&self, disk: &Client, image: &Image) {
        for start in REGIONS {
            let Some(bytes) = self.read(disk, start, REGION_BYTES).await else { continue };
            for (at, sector) in (start..).step_by(SECTOR as usize).zip(bytes.chunks(512)) {
                self.expect(at, sector, image.get(&at).copied().unwrap_or(0));
            }
            self.shared.lock().count_check(UNCHANGED);
        }
    }

    fn expect(&self, at: u64, sector: &[u8], expected: u64) {
        if !sector.chunks(8).all(|word| word == expected.to_le_bytes()) {
            let found = first_word(sector);
            let what = format!("{:?}: sector at {at} shows {found}, not {expected}", self.volume);
            self.shared.lock().report_violation(UNCHANGED, what);
        }
    }

    /// In the workers' volume, the first read of a sector must show a value that the sector had while
    /// the snapshot was taken. Later reads must show the same.
    async fn check_snapshot(&self, snapshot: &mut Taken) {
        if self.volume != MAIN {
            return self.compare(&snapshot.disk, &snapshot.image).await;
        }
        let sectors = self.shared.lock().history.sectors();
        for at in sectors.into_iter().step_by(5) {
            let Some(bytes) = self.read(&snapshot.disk, at, SECTOR).await else { continue };
            let first = *snapshot.image.entry(at).or_insert_with(|| {
                check_strong_read(&mut self.shared.lock(), 0, at, snapshot.interval, &bytes);
                first_word(&bytes)
            });
            self.expect(at, &bytes, first);
            self.shared.lock().count_check(UNCHANGED);
        }
    }
}

fn first_word(sector: &[u8]) -> u64 {
    sector.first_chunk().map_or(0, |word| u64::from_le_bytes(*word))
}
