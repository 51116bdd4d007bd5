//! Descriptors, hole punching, shared disks and the checks at start.

use std::{io::ErrorKind, os::unix::fs::MetadataExt as _, sync::atomic::Ordering::SeqCst};

use world::testing::Operation;

use super::{
    host::{Host, OPEN_FILES},
    *,
};

const MIB: u64 = 1 << 20;
/// More than the journal takes, so each write gets a slot with its commit.
const WRITE_BYTES: u64 = 5 * PAGE;

fn content(block: u64) -> Vec<u8> {
    (block as u32 + 1).to_le_bytes().repeat(WRITE_BYTES as usize / 4)
}

fn write_blocks(engine: &Engine, blocks: impl IntoIterator<Item = u64>) {
    blocks.into_iter().for_each(|block| write(engine, block * BLOCK, &content(block), block + 1));
}

fn check_blocks(engine: &Engine, blocks: impl IntoIterator<Item = u64>) {
    for block in blocks {
        assert!(
            read(engine, block * BLOCK, WRITE_BYTES as usize) == content(block),
            "block {block}"
        );
    }
}

/// MiB that the first extent file occupies on the host.
fn occupied(dir: &Path) -> u64 {
    std::fs::metadata(dir.join("extents/00000000")).unwrap().blocks() * 512 / MIB
}

/// Makes the index of a server with `files` extent files, each of which has one free slot.
fn nearly_full(host: &Arc<Host>, world: &World, dir: &Path, files: u32) -> Engine {
    host.disk.set_space(world::disk::Space { total: 100 << 30, free: 1 << 30 });
    let engine = host.open(world, settings(dir)).unwrap();
    let mut batch = Batch::default();
    for unit in 0..files * files::FILE_UNITS {
        let first = if unit % files::FILE_UNITS == 0 { !1 } else { !0 };
        batch.put(&rows::unit_key(unit), rows::unit_value(&[first, !0, !0, !0]).to_vec());
    }
    engine.core.index.write(batch).unwrap();
    drop(engine);
    host.open(world, settings(dir)).unwrap()
}

#[test]
fn open_files_are_bounded_and_synced() {
    on_runtime(|world, dir| {
        let host = Arc::new(Host::default());
        let engine = nearly_full(&host, world, dir, 100);
        write_blocks(&engine, 0..100);
        commit(&engine);
        assert_eq!(std::fs::read_dir(dir.join("extents")).unwrap().count(), 100);
        assert!(host.extents.most_open.load(SeqCst) <= OPEN_FILES);
        assert!(!host.extents.closed_unsynced.load(SeqCst));
        // More readers than open files, so readers wait for each other.
        std::thread::scope(|scope| {
            for reader in 0..3 * OPEN_FILES as u64 {
                let blocks = (0..20).map(move |step| (reader * 4 + step) % 100);
                scope.spawn(|| check_blocks(&engine, blocks));
            }
        });
        assert!(host.extents.open.load(SeqCst) <= OPEN_FILES);
    });
}

#[test]
fn failed_sync_on_eviction_fails_commit() {
    on_runtime(|world, dir| {
        let host = Arc::new(Host::default());
        let engine = nearly_full(&host, world, dir, 30);
        write_blocks(&engine, 0..30);
        host.extents.fail_sync.store(true, SeqCst);
        let result = engine.commit(vec![HashRange::ALL]).now_or_never().unwrap();
        assert!(result.unwrap_err().to_string().contains("a failed sync"));
    });
}

#[test]
fn freed_space_returns_to_the_host() {
    on_runtime(|world, dir| {
        let host = Arc::new(Host::default());
        let set_free = |free| host.disk.set_space(world::disk::Space { total: 4096 * MIB, free });
        set_free(2048 * MIB);
        let engine = host.open(world, settings(dir)).unwrap();
        write_blocks(&engine, 0..1024);
        commit(&engine);
        assert_eq!(occupied(dir), 64);
        for group in 0..32 {
            discard(&engine, (group * 32 + 1) * BLOCK, 31 * BLOCK, 2000 + group);
        }
        commit(&engine);
        host.tick(&engine);
        assert_eq!(occupied(dir), 64, "the slots were in use during this interval");
        host.tick(&engine);
        assert_eq!(occupied(dir), 32, "the runs of 32 blocks");
        set_free(500 * MIB);
        host.tick(&engine);
        assert_eq!(occupied(dir), 2 + 16, "32 blocks and the spare slots");
        write_blocks(&engine, 2000..2992);
        commit(&engine);
        check_blocks(&engine, (0..1024).step_by(32).chain(2000..2992));
        let size = std::fs::metadata(dir.join("extents/00000000")).unwrap().len();
        assert_eq!((size, occupied(dir)), (64 * MIB, 64), "the holes are used again");
    });
}

#[test]
fn steady_rewriting_punches_nothing() {
    on_runtime(|world, dir| {
        let host = Arc::new(Host::default());
        let engine = host.open(world, settings(dir)).unwrap();
        for pass in 1..5 {
            (0..512).for_each(|block| write(&engine, block * BLOCK, &content(pass), pass));
            commit(&engine);
            host.tick(&engine);
        }
        assert_eq!((host.extents.punches.load(SeqCst), occupied(dir)), (0, 64));
    });
}

#[test]
fn reused_slots_show_nothing_of_their_earlier_blocks() {
    on_runtime(|world, dir| {
        let engine = open(world, dir);
        (0..512).for_each(|block| write(&engine, block * BLOCK, &[9; BLOCK as usize], block + 1));
        commit(&engine);
        discard(&engine, 0, 512 * BLOCK, 600);
        commit(&engine);
        write_blocks(&engine, 1000..1512);
        commit(&engine);
        let length = std::fs::metadata(dir.join("extents/00000000")).unwrap().len();
        assert!(length < 1024 * BLOCK, "no slot was reused");
        check_blocks(&engine, 1000..1512);
        let rest = (BLOCK - WRITE_BYTES) as usize;
        for block in 1000..1512 {
            assert!(read(&engine, block * BLOCK + WRITE_BYTES, rest) == vec![0; rest], "{block}");
        }
    });
}

#[test]
fn punched_slots_are_not_allocated() {
    on_runtime(|world, dir| {
        let host = Arc::new(Host::default());
        let engine = Arc::new(host.open(world, settings(dir)).unwrap());
        write_blocks(&engine, 0..512);
        commit(&engine);
        discard(&engine, 0, 512 * BLOCK, 1000);
        commit(&engine);
        // The passes run outside the committer, as they do in a server.
        let pass = || reclaim::Reclaimer::new(Arc::clone(&engine.core)).due().unwrap()();
        pass();
        let other = Arc::clone(&engine);
        *host.extents.before_punch.lock() = Some(Box::new(move || {
            write_blocks(&other, 2000..2512);
            commit(&other);
        }));
        pass();
        assert!(host.extents.punches.load(SeqCst) > 0);
        check_blocks(&engine, 2000..2512);
    });
}

#[test]
fn leftover_space_is_punched_later() {
    for restart in [false, true] {
        on_runtime(|world, dir| {
            let host = Arc::new(Host::default());
            let mut engine = host.open(world, settings(dir)).unwrap();
            write_blocks(&engine, 0..768);
            commit(&engine);
            discard(&engine, 0, 768 * BLOCK, 1000);
            commit(&engine);
            host.disk.fail(Operation::Punch, ErrorKind::StorageFull);
            (0..2).for_each(|_| host.tick(&engine));
            assert_eq!((occupied(dir), engine.failure()), (48, None));
            host.disk.stop_failing(Operation::Punch);
            if restart {
                drop(engine);
                engine = host.open(world, settings(dir)).unwrap();
            }
            (0..2).for_each(|_| host.tick(&engine));
            assert_eq!(occupied(dir), 16, "restart: {restart}");
        });
    }
}

#[test]
fn free_slots_count_without_hole_punching() {
    on_runtime(|world, dir| {
        let host = Arc::new(Host::default());
        host.disk.fail(Operation::Punch, ErrorKind::Unsupported);
        host.disk.set_space(world::disk::Space { total: 100 * MIB, free: 0 });
        let engine = host.open(world, settings(dir)).unwrap();
        write_blocks(&engine, 0..768);
        commit(&engine);
        discard(&engine, 0, 768 * BLOCK, 1000);
        (0..3).for_each(|_| host.tick(&engine));
        drop(engine);
        let engine = host.open(world, settings(dir)).unwrap();
        (0..3).for_each(|_| host.tick(&engine));
        assert_eq!((host.extents.punches.load(SeqCst), engine.usage().space.free), (0, 48 * MIB));
    });
}

#[test]
fn probe_refuses_missing_operations_only() {
    for (name, operation) in [
        ("flock", Operation::Lock),
        ("statvfs", Operation::Space),
        ("fallocate", Operation::Allocate),
        ("ftruncate", Operation::SetSize),
        ("fdatasync", Operation::Sync),
        ("fsync of a directory", Operation::SyncDir),
    ] {
        on_runtime(|world, dir| {
            let host = Arc::new(Host::default());
            host.disk.fail(operation, ErrorKind::Unsupported);
            let refusal = host.open(world, settings(dir)).err().unwrap().to_string();
            assert!(refusal.contains(&format!("{name} failed")), "{refusal}");
            assert!(refusal.contains(dir.to_str().unwrap()), "{refusal}");
            assert!(!dir.join("format").exists());
        });
    }
    on_runtime(|world, dir| {
        let host = Arc::new(Host::default());
        host.disk.fail(Operation::Allocate, ErrorKind::StorageFull);
        assert!(host.open(world, settings(dir)).is_ok());
    });
}

#[test]
fn servers_share_a_disk_and_its_reserve() {
    on_runtime(|world, dir| {
        let host = Arc::new(Host::default());
        host.disk.set_space(world::disk::Space { total: 1000 * MIB, free: 700 * MIB });
        let cluster = u128::from(std::process::id()) << 8;
        let open = |cluster, server| {
            let config =
                EngineConfig::new(dir.join(format!("{server}")), cluster, ServerId(server));
            host.open(world, config).unwrap()
        };
        let offer = |engine: &Engine| {
            let Space { total, free } = engine.offer(100 * MIB);
            (total / MIB, free / MIB)
        };
        let first = open(cluster, 1);
        assert_eq!(offer(&first), (900, 600));
        let others = [open(cluster, 2), open(cluster, 3), open(cluster + 4, 4)];
        assert_eq!(others.each_ref().map(offer), [(300, 200), (300, 200), (900, 600)]);
        write_blocks(&first, 0..16);
        commit(&first);
        assert_eq!(offer(&first), (300, 200 + 15), "spare slots belong to one server");
        host.disk.set_space(world::disk::Space { total: 1000 * MIB, free: 70 * MIB });
        assert_eq!(offer(&first), (300, 15 - 10), "a third of what the reserve lacks");
    });
}

/// The options that RocksDB records for a new index.
fn index_options(world: &World, dir: &Path) -> String {
    let _engine = Arc::new(Host::default()).open(world, settings(dir)).unwrap();
    let files = std::fs::read_dir(dir.join("index")).unwrap().map(|it| it.unwrap().path());
    let options = files.filter(|it| it.to_string_lossy().contains("OPTIONS-")).max().unwrap();
    std::fs::read_to_string(options).unwrap()
}

#[test]
fn index_keeps_the_released_table_format() {
    on_runtime(|world, dir| assert!(index_options(world, dir).contains(" format_version=7\n")));
}

#[test]
fn index_rotates_its_manifest_and_its_log() {
    on_runtime(|world, dir| {
        let options = index_options(world, dir);
        for name in ["max_manifest_file_size", "max_log_file_size"] {
            assert!(options.contains(&format!("{name}={}\n", 16 * MIB)), "{name}");
        }
    });
}

#[test]
fn attempt_does_not_wait_for_the_index() {
    on_runtime(|world, dir| {
        let engine = open(world, dir);
        write_blocks(&engine, 0..1000);
        engine.close(true).unwrap();
        drop(engine);
        let engine = reopened(world, dir);
        check_blocks(&engine, [0]);
        let block = |block| BlockId { volume: VOLUME, block };
        let list = || engine.list(HashRange::ALL, Some(block(700)), 1).unwrap_or_default().0.len();
        assert!(engine.try_read(VOLUME, 500 * BLOCK, 512).is_none());
        assert_eq!(crate::store::lookups::from_cache(list), None);
        check_blocks(&engine, [500]);
        assert_eq!(list(), 1);
        assert_eq!(crate::store::lookups::from_cache(list), Some(1));
        let version = || engine.version(block(500));
        assert_eq!(crate::store::lookups::from_cache(version), Some(Ok(super::version(501))));
        assert_eq!(engine.failure(), None);
    });
}
