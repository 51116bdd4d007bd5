//! Tests of the engine on a real disk: durability, crashes and damage.
#![expect(clippy::disallowed_methods, reason = "tests damage the engine's files directly")]

use std::{collections::BTreeSet, os::unix::fs::FileExt, path::Path};

use futures_util::FutureExt;
use world::testing::{block_until, test_world};

use super::*;
use crate::ids::ServerId;
use crate::{
    disk::{BLOCK, CHUNK, PAGE},
    ids::{ChainVersion, Order, chunk_hash},
    protocol::message::{Discard, Write, page_sums},
};

mod aged;
mod bulk;
mod chunks;
mod concurrent;
mod digest_tree;
mod half_failures;
mod halves;
mod host;
mod lost_commits;
mod resources;
mod space;
mod ten_years;

const VOLUME: Volume = Volume(1);

fn on_runtime(test: impl FnOnce(&World, &Path)) {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    let _inside = runtime.enter();
    let dir = tempfile::tempdir().unwrap();
    test(&test_world(), dir.path());
}

/// A configuration in which any commit beyond a small change runs a checkpoint.
fn settings(dir: &Path) -> EngineConfig {
    EngineConfig { light: 0, ..EngineConfig::new(dir.to_owned(), 5, ServerId(1)) }
}

fn open(world: &World, dir: &Path) -> Engine {
    Engine::open(world, settings(dir), &Default::default()).unwrap()
}

fn version(order: u64) -> BlockVersion {
    BlockVersion { chain: ChainVersion(1), order: Order(order) }
}

fn write(engine: &Engine, offset: u64, bytes: &[u8], order: u64) {
    let change = Change::Write(Write {
        volume: VOLUME,
        offset,
        durable: false,
        condition: None,
        sums: page_sums(offset, bytes),
        body: bytes.to_vec().into(),
    });
    change.check().unwrap();
    engine.apply(HashRange::ALL, &change, version(order)).unwrap();
}

fn discard(engine: &Engine, offset: u64, length: u64, order: u64) {
    let change = Change::Discard(Discard { volume: VOLUME, offset, length });
    change.check().unwrap();
    engine.apply(HashRange::ALL, &change, version(order)).unwrap();
}

fn commit(engine: &Engine) {
    tokio::runtime::Handle::current().block_on(engine.commit(vec![HashRange::ALL])).unwrap();
}

fn read(engine: &Engine, offset: u64, length: usize) -> Vec<u8> {
    let found = engine.read(VOLUME, offset, u32::try_from(length).unwrap()).unwrap();
    if found.body.is_empty() {
        return vec![0; length];
    }
    assert_eq!(found.sums, page_sums(offset, &found.body));
    found.body.to_vec()
}

fn pattern(length: u64, seed: u8) -> Vec<u8> {
    (0..length).map(|i| (i / 512) as u8 ^ (i as u8).wrapping_mul(31) ^ seed).collect()
}

#[test]
fn crash_keeps_only_committed_writes() {
    on_runtime(|world, dir| {
        let engine = open(world, dir);
        assert!(engine.was_clean(), "a new directory has nothing to lose");
        let big = pattern(3 * BLOCK, 1);
        let small = pattern(PAGE, 2);
        write(&engine, 0, &big, 1);
        write(&engine, CHUNK, &small, 2);
        commit(&engine);
        write(&engine, CHUNK, &pattern(PAGE, 9), 3);
        assert_eq!(read(&engine, CHUNK, 4096), pattern(PAGE, 9));
        drop(engine);
        let engine = reopened(world, dir);
        assert!(!engine.was_clean());
        assert_eq!(read(&engine, 0, big.len()), big);
        assert_eq!(read(&engine, CHUNK, 4096), small);
        assert_eq!(read(&engine, 5 * CHUNK, 1024), vec![0; 1024]);
        engine.close(true).unwrap();
        assert!(
            engine.apply(HashRange::ALL, &Change::Discard(Discard::default()), version(9)).is_err()
        );
        drop(engine);
        assert!(reopened(world, dir).was_clean());
        assert!(!reopened(world, dir).was_clean(), "opening removes the marker");
    });
}

/// Opens the engine as soon as the previous one has unlocked the directory.
fn reopen(world: &World, config: &EngineConfig) -> Result<Engine, StoreError> {
    let mut opened = None;
    block_until("the directory is unlocked", || {
        let result = opened.insert(Engine::open(world, config.clone(), &Default::default()));
        !matches!(result, Err(StoreError::Unusable(reason)) if reason.contains("in use"))
    });
    opened.unwrap()
}

fn reopened(world: &World, dir: &Path) -> Engine {
    reopen(world, &settings(dir)).unwrap()
}

#[test]
fn sector_writes_merge_with_their_page() {
    on_runtime(|world, dir| {
        let engine = open(world, dir);
        let mut expected = pattern(BLOCK, 3);
        write(&engine, 0, &expected, 1);
        commit(&engine);
        for (order, at) in [(2, 512), (3, 5000 / 512 * 512), (4, 65024)] {
            let bytes = pattern(512, u8::try_from(order).unwrap());
            write(&engine, at, &bytes, order);
            expected[usize::try_from(at).unwrap()..][..512].copy_from_slice(&bytes);
            assert_eq!(read(&engine, 0, 65536), expected, "before the commit of {order}");
            commit(&engine);
            assert_eq!(read(&engine, 0, 65536), expected, "after the commit of {order}");
        }
        assert_eq!(read(&engine, 512, 1024), expected[512..1536]);
        write(&engine, CHUNK + 1024, &[7; 512], 5);
        commit(&engine);
        let page = read(&engine, CHUNK, 4096);
        assert_eq!(page[1024..1536], [7; 512]);
        assert_eq!(page[..1024], [0; 1024]);
    });
}

#[test]
fn light_commit_journals_whole_blocks() {
    on_runtime(|world, dir| {
        let config = EngineConfig { light: 2 * BLOCK, ..settings(dir) };
        let engine = Engine::open(world, config.clone(), &Default::default()).unwrap();
        write(&engine, 0, &pattern(2 * BLOCK, 1), 1);
        commit(&engine);
        assert_eq!(engine.usage().slots, 0);
        drop(engine);
        let engine = reopen(world, &config).unwrap();
        assert_eq!(read(&engine, 0, 2 * BLOCK as usize), pattern(2 * BLOCK, 1));
        write(&engine, CHUNK, &pattern(2 * BLOCK + PAGE, 2), 2);
        commit(&engine);
        assert_eq!(engine.usage().slots, 5, "a heavy commit includes journaled blocks");
    });
}

#[test]
fn small_writes_are_checkpointed_when_idle() {
    on_runtime(|world, dir| {
        let engine = open(world, dir);
        let pages = 1500_u64;
        for page in 0..pages {
            write(&engine, page * PAGE, &pattern(PAGE, page as u8), page + 1);
            if page % 3 == 2 {
                drop(engine.commit(vec![HashRange::ALL]));
            }
        }
        commit(&engine);
        block_until("an idle checkpoint runs", || engine.usage().slots > 60);
        for page in 0..pages {
            assert_eq!(read(&engine, page * PAGE, 4096), pattern(PAGE, page as u8), "page {page}");
        }
        drop(engine);
        let engine = reopened(world, dir);
        for page in 0..pages {
            assert_eq!(read(&engine, page * PAGE, 4096), pattern(PAGE, page as u8), "page {page}");
        }
    });
}

#[test]
fn discard_zeroes_and_frees_slots() {
    on_runtime(|world, dir| {
        let engine = open(world, dir);
        let bytes = pattern(200 * BLOCK, 4);
        for (index, part) in bytes.chunks(1 << 20).enumerate() {
            write(&engine, (index as u64) << 20, part, 1 + index as u64);
        }
        commit(&engine);
        assert_eq!(engine.usage().slots, 200);
        discard(&engine, PAGE, 100 * BLOCK, 100);
        write(&engine, 50 * BLOCK, &pattern(PAGE, 77), 101);
        discard(&engine, 110 * BLOCK + PAGE, 2 * PAGE, 102);
        for round in 0..2 {
            assert_eq!(read(&engine, 0, 4096), bytes[..4096], "round {round}");
            assert_eq!(read(&engine, PAGE, 8192), vec![0; 8192]);
            assert_eq!(read(&engine, 50 * BLOCK, 4096), pattern(PAGE, 77));
            assert_eq!(read(&engine, 50 * BLOCK + PAGE, 4096), vec![0; 4096]);
            let at = usize::try_from(110 * BLOCK).unwrap();
            assert_eq!(read(&engine, 110 * BLOCK, 4096), bytes[at..at + 4096]);
            assert_eq!(read(&engine, 110 * BLOCK + PAGE, 8192), vec![0; 8192]);
            commit(&engine);
        }
        assert_eq!(engine.usage().slots, 102, "99 whole blocks are gone, one has a new page");
        let (blocks, more) = engine.list(HashRange::ALL, None, 1000).unwrap();
        assert!(!more);
        assert_eq!(blocks.len(), 102);
        discard(&engine, 0, 1 << 40, 103);
        commit(&engine);
        assert_eq!(engine.usage().slots, 0);
        assert!(engine.list(HashRange::ALL, None, 10).unwrap().0.is_empty());
    });
}

/// A later, narrow discard must not make the commit restore pages of an earlier range discard.
#[test]
fn page_discard_keeps_range_discard() {
    on_runtime(|world, dir| {
        let engine = open(world, dir);
        write(&engine, 0, &pattern(BLOCK, 4), 1);
        commit(&engine);
        discard(&engine, 0, 100 * BLOCK, 2);
        discard(&engine, 3 * PAGE, PAGE, 3);
        commit(&engine);
        assert_eq!(read(&engine, 0, 4096), vec![0; 4096]);
        assert_eq!(engine.usage().slots, 0);
    });
}

#[test]
fn damage_affects_only_its_page() {
    on_runtime(|world, dir| {
        let engine = open(world, dir);
        let bytes = pattern(BLOCK, 5);
        write(&engine, 0, &bytes, 1);
        commit(&engine);
        let file = std::fs::OpenOptions::new().write(true).open(dir.join("extents/00000000"));
        file.unwrap().write_all_at(b"rot", 5 * PAGE + 9).unwrap();
        let result = engine.read(VOLUME, 0, 65536);
        assert_eq!(result, Err(StoreError::Damaged { offset: 5 * PAGE }));
        assert_eq!(read(&engine, 0, 5 * 4096), bytes[..5 * 4096]);
        // Neither a partial write nor a relocation of the block repairs the page.
        write(&engine, 5 * PAGE, &[1; 512], 2);
        commit(&engine);
        assert!(engine.read(VOLUME, 5 * PAGE, 4096).is_err());
        for page in 8..14 {
            write(&engine, page * PAGE, &pattern(PAGE, 6), 3 + page);
        }
        commit(&engine);
        assert!(engine.read(VOLUME, 5 * PAGE, 4096).is_err());
        write(&engine, 5 * PAGE, &pattern(PAGE, 8), 50);
        commit(&engine);
        assert_eq!(read(&engine, 5 * PAGE, 4096), pattern(PAGE, 8));
    });
}

/// A read error during a commit must not stop the server, or it would stop again after every
/// restart.
#[test]
fn unreadable_page_does_not_stop_commits() {
    on_runtime(|world, dir| {
        let engine = open(world, dir);
        let mut bytes = pattern(BLOCK, 5);
        write(&engine, 0, &bytes, 1);
        commit(&engine);
        let file = std::fs::OpenOptions::new().write(true).open(dir.join("extents/00000000"));
        file.unwrap().set_len(14 * PAGE).unwrap();
        write(&engine, 14 * PAGE, &[1; 512], 2);
        commit(&engine);
        write(&engine, 0, &pattern(6 * PAGE, 6), 3);
        commit(&engine);
        bytes[..6 * 4096].copy_from_slice(&pattern(6 * PAGE, 6));
        assert_eq!(read(&engine, 0, 14 * 4096), bytes[..14 * 4096]);
        for page in [14, 15] {
            let result = engine.read(VOLUME, page * PAGE, 4096);
            assert_eq!(result, Err(StoreError::Damaged { offset: page * PAGE }));
        }
        write(&engine, 14 * PAGE, &bytes[14 * 4096..], 4);
        commit(&engine);
        assert_eq!(read(&engine, 0, 65536), bytes);
    });
}

#[test]
fn fetch_and_install_keep_the_version() {
    on_runtime(|world, dir| {
        let engine = open(world, dir);
        write(&engine, 2 * PAGE, &pattern(3 * PAGE, 6), 7);
        let id = BlockId::containing(VOLUME, 0);
        let content = engine.fetch(id).unwrap();
        assert_eq!((content.version, content.pages), (version(7), 0b11100));
        assert!(content.check());
        let other = BlockId { volume: VOLUME, block: 9 };
        write(&engine, other.start(), &pattern(BLOCK, 1), 3);
        commit(&engine);
        engine.install(other, &content).unwrap();
        for _ in 0..2 {
            assert_eq!(engine.fetch(other).unwrap(), content);
            commit(&engine);
        }
        let group = chunk_hash(VOLUME, 0);
        let scope = HashRange { first: group, last: group };
        let (first, more) = engine.list(scope, None, 1).unwrap();
        assert_eq!((first, more), (vec![(id, version(7))], true));
        let (rest, more) = engine.list(scope, Some(id), 5).unwrap();
        assert_eq!((rest, more), (vec![(other, version(7))], false));
    });
}

#[test]
fn foreign_or_locked_directory_is_refused() {
    on_runtime(|world, dir| {
        let engine = open(world, dir);
        let again = Engine::open(world, settings(dir), &Default::default());
        let Err(StoreError::Unusable(result)) = again else {
            panic!("a locked directory was opened")
        };
        assert!(result.contains("in use"), "{result}");
        drop(engine);
        drop(reopened(world, dir));
        for (cluster, server, word) in [(6, 1, "cluster"), (5, 2, "block server")] {
            let config = EngineConfig::new(dir.to_owned(), cluster, ServerId(server));
            let Err(error) = reopen(world, &config) else {
                panic!("a foreign directory was opened")
            };
            let result = error.to_string();
            assert!(result.contains(word) && result.contains("belongs"), "{result}");
        }
    });
}

#[test]
fn directory_upgrades_but_never_downgrades() {
    on_runtime(|world, dir| {
        let mut engine = open(world, dir);
        write(&engine, 0, &[7; PAGE as usize], 1);
        commit(&engine);
        let mut config = settings(dir);
        config.versions = config.versions.next();
        for _ in 0..2 {
            drop(engine);
            engine = reopen(world, &config).unwrap();
            assert_eq!(read(&engine, 0, PAGE as usize), [7; PAGE as usize]);
        }
        drop(engine);
        let old = settings(dir);
        let Err(StoreError::Unusable(result)) = reopen(world, &old) else {
            panic!("a newer directory was opened")
        };
        assert!(result.contains("run the release that wrote it"), "{result}");
    });
}

#[test]
fn empty_commit_does_not_sync() {
    on_runtime(|world, dir| {
        let engine = open(world, dir);
        commit(&engine);
        assert_eq!(engine.commits(), 0);
        assert!(engine.room().now_or_never().is_some());
    });
}

/// Runs `check` repeatedly while one block is overwritten, committed and checkpointed.
fn while_written(check: impl Fn(&Engine) + Sync) {
    on_runtime(|world, dir| {
        let config = EngineConfig { noted: 1, ..settings(dir) };
        let engine = Engine::open(world, config, &Default::default()).unwrap();
        let done = std::sync::atomic::AtomicBool::new(false);
        std::thread::scope(|scope| {
            for _ in 0..2 {
                scope.spawn(|| {
                    while !done.load(std::sync::atomic::Ordering::Relaxed) {
                        check(&engine);
                    }
                });
            }
            for order in 1..3000_u64 {
                // Write two sectors that must stay consistent, and sometimes the whole block.
                let bytes = order.to_le_bytes().repeat(if order % 7 == 0 { 8192 } else { 128 });
                write(&engine, 0, &bytes, order);
                if order % 3 == 0 {
                    commit(&engine);
                }
            }
            done.store(true, std::sync::atomic::Ordering::Relaxed);
        });
    });
}

fn numbers(bytes: &[u8]) -> BTreeSet<u64> {
    bytes.chunks(8).map(|number| u64::from_le_bytes(number.try_into().unwrap())).collect()
}

#[test]
#[ignore = "part of the search"]
fn search_reads_during_commits_are_consistent() {
    while_written(|engine| {
        let seen = numbers(&read(engine, 0, 1024));
        assert_eq!(seen.len(), 1, "torn read: {seen:?}");
    });
}

#[test]
#[ignore = "part of the search"]
fn search_fetch_during_writes_matches_version() {
    while_written(|engine| {
        let content = engine.fetch(BlockId { volume: VOLUME, block: 0 }).unwrap();
        assert_eq!(content.lost, 0);
        if content.pages != 0 {
            assert_eq!(numbers(&content.body[..1024]), [content.version.order.0].into());
        }
    });
}

#[test]
fn corrupt_index_is_not_reopened() {
    on_runtime(|world, dir| {
        let engine = open(world, dir);
        for block in 0..2000 {
            // Too large for the journal.
            write(&engine, block * BLOCK, &pattern(5 * PAGE, block as u8), block + 1);
        }
        commit(&engine);
        drop(engine);
        // Reopening flushes RocksDB's WAL to a table.
        drop(reopened(world, dir));
        let tables =
            std::fs::read_dir(dir.join("index")).unwrap().map(|entry| entry.unwrap().path());
        let mut corrupted = 0;
        for table in tables.filter(|path| path.extension().is_some_and(|end| end == "sst")) {
            let file = std::fs::OpenOptions::new().read(true).write(true).open(table).unwrap();
            // The data blocks come first, followed by the table's index.
            let rows = file.metadata().unwrap().len() * 3 / 4;
            for at in (100..rows).step_by(1000) {
                let mut byte = [0];
                file.read_exact_at(&mut byte, at).unwrap();
                file.write_all_at(&[!byte[0]], at).unwrap();
                corrupted += 1;
            }
        }
        assert!(corrupted > 0);
        let config = settings(dir);
        if let Ok(engine) = reopen(world, &config) {
            let read = engine.read(VOLUME, 0, 4096);
            assert!(matches!(read, Err(StoreError::Stopped(_))), "{read:?}");
        }
        let again = reopen(world, &config).map(drop).unwrap_err().to_string();
        assert!(again.contains("damaged") && again.contains("empty directory"), "{again}");
    });
}
