//! Full volumes that have had snapshots or clones, on real block servers with their garbage collection.

use std::{sync::Arc, time::Duration};

use blockstore::{
    BLOCK, CHUNK, Fence, VirtualDisk,
    client::{Client, ClientConfig},
    ids::{GroupBits, ServerId},
    map::{MAIN, MapClient, MapConfig, MapServer, MapService},
    protocol::bulk::ConnectionPool,
    server::{Server, ServerConfig},
    snapshot::{Catalog, Command, VolumeCommand},
    testing::MemStore,
};
use bytes::Bytes;
use fs::{InodeNo, mkfs};
use lockservice::Locks as _;
use wire::{ClusterId, Identity, NodeId, Role};
use world::{Address, testing::virtual_time};

use super::fill_with_file;
use crate::common::{Mount, ROOT, Rng, Volume, patient_config};

/// In blocks. The overwritten file is larger than the reserve.
const CAPACITY: u64 = 1024;
const RESERVE: u64 = 192;
const FILE_BLOCKS: u64 = 300;
/// The session of the test's own commands.
const ADMIN: Fence = Fence(1 << 40);

#[derive(Clone, Copy, Debug, PartialEq)]
enum History {
    Plain,
    DeletedSnapshot,
    DeletedClone,
    /// The snapshot stays, and the overwritten file is newer.
    EarlierSnapshot,
    /// The clone stays, and has deleted its copy of the file.
    DeletedInClone,
}

struct Cluster {
    /// Provides the world and the locks. Its disk is not used.
    volume: Volume,
    map: MapClient,
    pool: ConnectionPool,
    _servers: Vec<Arc<Server>>,
}

impl Cluster {
    /// Starts three servers, of which the first `small` have [`CAPACITY`].
    async fn start(small: u64) -> Self {
        let volume = Volume::new().await;
        let world = &volume.world;
        let config = MapConfig {
            cluster: 1,
            servers: (1..=3).map(ServerId).collect(),
            replication: 3,
            bits: GroupBits(3),
            spread: 0,
            lease: Duration::from_secs(5),
            replace: MapConfig::REPLACE,
            rate: 0,
        };
        let service: Arc<dyn MapService> = MapServer::solo(world, config);
        let map = MapClient::new(world, vec![(1, service)]);
        let pool = ConnectionPool::new(world, Identity::new(ClusterId(1), NodeId(9), Role::Mount));
        let mut servers = Vec::new();
        for number in 1..=3 {
            let store = MemStore::new(number.into());
            store.set_capacity(if number <= small { CAPACITY } else { 100 * CAPACITY });
            let address = Address::Unix(format!("/server/{number}").into());
            let config = ServerConfig::new(ServerId(number), address);
            let config = ServerConfig { reserve: RESERVE * BLOCK, ..config };
            let link = Arc::new(map.clone());
            let dial = Arc::new(pool.clone());
            let server = Server::start(world, config, Arc::new(store), link, dial).await.unwrap();
            pool.attach(ServerId(number), Arc::clone(&server) as _);
            servers.push(server);
        }
        let cluster = Self { volume, map, pool, _servers: servers };
        let disk: Arc<dyn VirtualDisk> = cluster.open(MAIN, ADMIN).await;
        let root = mkfs::Root { uid: 0, gid: 0, mode: 0o755 };
        mkfs::format(&cluster.volume.world, &disk, root).await.unwrap();
        cluster
    }

    async fn open(&self, volume: blockstore::ids::Volume, session: Fence) -> Arc<Client> {
        let dial = Arc::new(self.pool.clone());
        let config = ClientConfig { volume, ..ClientConfig::new(session) };
        Client::open(&self.volume.world, self.map.clone(), dial, config).await.unwrap()
    }

    async fn mount(&self) -> Mount {
        self.mount_volume(MAIN).await
    }

    /// All volumes have the same locks, so only one may be mounted at a time.
    async fn mount_volume(&self, volume: blockstore::ids::Volume) -> Mount {
        let clerk = self.volume.locks.open("test").await.unwrap();
        let disk = self.open(volume, Fence(clerk.session().0)).await;
        self.volume.start(clerk, disk, patient_config()).await
    }

    async fn run(&self, volume: blockstore::ids::Volume, command: Command) -> Arc<Catalog> {
        let deadline = self.volume.world.clock.now() + Duration::from_secs(10);
        let catalog = self.map.snapshot(volume, command, deadline).await.unwrap();
        self.open(MAIN, ADMIN).await.sync_catalog(&catalog).await.unwrap();
        catalog
    }

    /// Takes a snapshot or makes a clone, and returns what deletes that. Nothing may be mounted.
    async fn keep_view(&self, is_clone: bool) -> (blockstore::ids::Volume, Command) {
        let catalog = self.run(MAIN, Command::begin(ADMIN, "old", None)).await;
        let id = catalog.snapshots(MAIN)[0].id;
        self.run(MAIN, Command::Complete { session: ADMIN, id }).await;
        if !is_clone {
            return (MAIN, Command::Delete { id });
        }
        let clone = VolumeCommand::Clone { request: 1, name: "copy".to_owned(), snapshot: id };
        self.run(MAIN, Command::Volume(clone)).await;
        let catalog = self.run(MAIN, Command::Delete { id }).await;
        let delete = VolumeCommand::Delete { session: ADMIN, with_snapshots: false };
        (catalog.find_volume("copy").unwrap().handle, Command::Volume(delete))
    }
}

async fn write_all(mount: &Mount, file: InodeNo, offsets: &[u64], byte: u8, case: &str) {
    for offset in offsets {
        let written = mount.fs.write(file, *offset, Bytes::from(vec![byte; 100])).await;
        assert_eq!(written, Ok(()), "{case}: at {offset}");
    }
}

/// Fills the volume, and overwrites a scattered file while another mount has unwritten new data.
async fn overwrite_when_full(history: History, small: u64, remounts: bool) {
    let case = format!("{history:?}, {small} small servers, remounts: {remounts}");
    let cluster = Cluster::start(small).await;
    let mut rng = Rng::new(small);
    let offsets: Vec<u64> =
        (0..FILE_BLOCKS).map(|number| number * CHUNK + rng.below(CHUNK - 100)).collect();
    if history == History::EarlierSnapshot {
        cluster.keep_view(false).await;
    }
    let mount = cluster.mount().await;
    let file = mount.file(ROOT, "image", b"").await;
    write_all(&mount, file, &offsets, 1, &case).await;
    mount.fs.close().await.unwrap();
    let deletion = match history {
        History::Plain | History::EarlierSnapshot => None,
        History::DeletedSnapshot => Some(cluster.keep_view(false).await),
        History::DeletedClone => Some(cluster.keep_view(true).await),
        History::DeletedInClone => {
            let clone = cluster.mount_volume(cluster.keep_view(true).await.0).await;
            clone.fs.unlink(ROOT, b"image").await.unwrap();
            clone.fs.close().await.unwrap();
            None
        }
    };

    let other = cluster.mount().await;
    other.file(ROOT, "room", &vec![3; 4 << 20]).await;
    other.fs.sync().await.unwrap();
    let mut mount = cluster.mount().await;
    fill_with_file(&mount, "filler").await;
    assert_eq!(mount.fs.sync().await, Ok(()), "{case}");
    if let Some((volume, command)) = deletion {
        cluster.run(volume, command).await;
    }
    if remounts {
        mount.fs.close().await.unwrap();
        mount = cluster.mount().await;
    }
    other.fs.unlink(ROOT, b"room").await.unwrap();
    let late = other.file(ROOT, "late", &vec![4; 2 << 20]).await;

    write_all(&mount, file, &offsets, 2, &case).await;
    let sync_late = async {
        cluster.volume.world.clock.sleep(Duration::from_millis(100)).await;
        other.fs.fsync(late).await
    };
    assert_eq!(tokio::join!(mount.fs.fsync(file), sync_late), (Ok(()), Ok(())), "{case}");
    mount.fs.close().await.unwrap();
    for offset in &offsets {
        let found = fs::path::read_range(&other.fs, file, *offset, 100).await.unwrap();
        assert_eq!(found, [2; 100], "{case}: at {offset}");
    }

    assert_eq!(other.fs.unlink(ROOT, b"filler").await, Ok(()), "{case}");
    let more = Bytes::from(vec![5; 4 << 20]);
    assert_eq!(other.fs.write(late, 2 << 20, more).await, Ok(()), "{case}");
    assert_eq!(other.fs.close().await, Ok(()), "{case}");
}

async fn overwrite_after(history: History) {
    // With one small server, that is the head of some chains and follows in others.
    for (small, remounts) in [(3, true), (1, true), (1, false)] {
        overwrite_when_full(history, small, remounts).await;
    }
}

#[virtual_time]
#[test]
async fn overwrites_are_accepted_and_synced_without_snapshots() {
    overwrite_after(History::Plain).await;
}

#[virtual_time]
#[test]
async fn overwrites_are_accepted_and_synced_after_the_last_snapshot() {
    overwrite_after(History::DeletedSnapshot).await;
}

#[virtual_time]
#[test]
async fn overwrites_are_accepted_and_synced_after_the_last_clone() {
    overwrite_after(History::DeletedClone).await;
}

#[virtual_time]
#[test]
async fn overwrites_are_accepted_and_synced_in_a_file_that_no_snapshot_has() {
    overwrite_after(History::EarlierSnapshot).await;
}

#[virtual_time]
#[test]
async fn overwrites_are_accepted_and_synced_in_a_file_that_a_clone_has_deleted() {
    overwrite_after(History::DeletedInClone).await;
}

/// Only garbage collection frees a block from before a snapshot, also once that snapshot is gone.
#[virtual_time]
#[test]
async fn space_is_usable_right_after_a_deletion() {
    for (small, deletes_view_last) in [(3, false), (1, false), (3, true), (1, true)] {
        let cluster = Cluster::start(small).await;
        let mount = cluster.mount().await;
        mount.file(ROOT, "old", &vec![1; 16 << 20]).await;
        mount.fs.close().await.unwrap();
        let (volume, deletion) = cluster.keep_view(false).await;
        let mount = cluster.mount().await;
        if deletes_view_last {
            mount.fs.unlink(ROOT, b"old").await.unwrap();
            fill_with_file(&mount, "filler").await;
            cluster.run(volume, deletion).await;
        } else {
            cluster.run(volume, deletion).await;
            fill_with_file(&mount, "filler").await;
            mount.fs.unlink(ROOT, b"old").await.unwrap();
        }
        let new = mount.file(ROOT, "new", b"").await;
        let written = mount.fs.write(new, 0, Bytes::from(vec![2; 8 << 20])).await;
        assert_eq!(written, Ok(()), "{small} small servers, view last: {deletes_view_last}");
        assert_eq!(mount.fs.close().await, Ok(()));
    }
}
