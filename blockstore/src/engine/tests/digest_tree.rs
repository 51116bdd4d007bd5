//! Tests of the index's tree of digests.

use std::sync::atomic::Ordering;

use super::{concurrent::open_hooked, *};
use crate::store::digest::by_listing;

fn write_chunks(engine: &Engine, chunks: std::ops::Range<u64>, order: u64) {
    chunks.for_each(|chunk| write(engine, chunk * CHUNK, &pattern(5 * PAGE, 1), order + chunk));
}

#[track_caller]
fn assert_digests_match_blocks(engine: &Engine) {
    for range in [HashRange::ALL, HashRange { first: 1 << 62, last: (1 << 63) - 1 }] {
        for level in DigestLevel::all() {
            let listed = by_listing(level, |after, limit| engine.list(range, after, limit));
            assert_eq!(engine.digests(range, level).unwrap(), Vec::from_iter(listed.unwrap()));
        }
    }
}

#[test]
fn digests_include_changes_before_and_after_their_commit() {
    on_runtime(|world, dir| {
        let engine = Arc::new(host::Host::default()).open(world, settings(dir)).unwrap();
        let changes: [&dyn Fn(); 5] = [
            &|| write_chunks(&engine, 0..300, 1),
            &|| write_chunks(&engine, 290..310, 1000),
            &|| discard(&engine, 5 * CHUNK, BLOCK, 2000),
            &|| discard(&engine, 100 * CHUNK, 150 * CHUNK, 2001),
            &|| discard(&engine, 280 * CHUNK, 1 << 50, 2002),
        ];
        for change in changes {
            change();
            assert_digests_match_blocks(&engine);
            commit(&engine);
            assert_digests_match_blocks(&engine);
        }
    });
}

#[test]
fn digests_of_a_group_do_not_read_its_chunks() {
    on_runtime(|world, dir| {
        let (engine, hooks) = open_hooked(world, dir);
        write_chunks(&engine, 0..1000, 1);
        commit(&engine);
        write(&engine, 0, &pattern(PAGE, 2), 5000);
        let before = hooks.rows_scanned.load(Ordering::Relaxed);
        let top = engine.digests(HashRange::ALL, DigestLevel::below(HashRange::ALL)).unwrap();
        let scanned = hooks.rows_scanned.load(Ordering::Relaxed) - before;
        assert_eq!(top.len(), 64);
        assert!(scanned < 130, "{scanned} rows were read");
    });
}

#[test]
fn wide_discard_reads_only_its_own_chunks() {
    on_runtime(|world, dir| {
        let (engine, hooks) = open_hooked(world, dir);
        write_chunks(&engine, 0..1000, 1);
        commit(&engine);
        discard(&engine, 7 * CHUNK, CHUNK, 5000);
        let rows_scanned = || hooks.rows_scanned.swap(0, Ordering::Relaxed);
        rows_scanned();
        engine.digests(HashRange::ALL, DigestLevel::below(HashRange::ALL)).unwrap();
        let for_digests = rows_scanned();
        commit(&engine);
        let for_commit = rows_scanned();
        assert!(for_digests < 200 && for_commit < 50, "{for_digests} and {for_commit} rows");
        assert_eq!(engine.digests(HashRange::ALL, DigestLevel::CHUNKS).unwrap().len(), 999);
    });
}

/// A mount that takes over a dead mount's segment discards terabytes of free extents.
#[test]
fn discard_of_empty_space_does_not_seek_each_chunk() {
    on_runtime(|world, dir| {
        let (engine, hooks) = open_hooked(world, dir);
        write_chunks(&engine, 0..100, 1);
        commit(&engine);
        hooks.seeks.store(0, Ordering::Relaxed);
        discard(&engine, 1 << 41, 1 << 41, 5000);
        engine.digests(HashRange::ALL, DigestLevel::below(HashRange::ALL)).unwrap();
        commit(&engine);
        let seeks = hooks.seeks.load(Ordering::Relaxed);
        assert!(seeks < 250, "{seeks} seeks");
    });
}

#[test]
fn index_of_version_4_gets_its_digests() {
    on_runtime(|world, dir| {
        let engine = open(world, dir);
        write_chunks(&engine, 0..100, 1);
        commit(&engine);
        let mut batch = Batch::default();
        let remove = &mut |key: &[u8], _: &[u8]| {
            batch.delete(key);
            true
        };
        engine.core.index.each(b"s", b"u", remove).unwrap();
        engine.core.index.write(batch).unwrap();
        assert_eq!(engine.digests(HashRange::ALL, DigestLevel::CHUNKS).unwrap(), []);
        drop(engine);
        assert_digests_match_blocks(&open(world, dir));
    });
}
