//! Large reads and writes: merged calls, early commits, and which pages a read verifies.

use std::sync::atomic::Ordering::SeqCst;

use super::{host::Host, *};

const MIB: u64 = 1 << 20;

/// An engine whose first slots hold 1 MiB of `pattern`.
fn filled(world: &World, dir: &Path) -> (Arc<Host>, Engine) {
    let host = Arc::<Host>::default();
    let engine = host.open(world, settings(dir)).unwrap();
    write(&engine, 0, &pattern(MIB, 1), 1);
    commit(&engine);
    (host, engine)
}

#[test]
fn adjacent_slots_take_one_call() {
    on_runtime(|world, dir| {
        let (host, engine) = filled(world, dir);
        assert_eq!(host.extents.direct_bytes.load(SeqCst), MIB);
        assert!(read(&engine, 0, MIB as usize) == pattern(MIB, 1));
        assert_eq!(host.extents.reads.load(SeqCst), 1);
        *host.extents.bad_sector.lock() = Some(5 * BLOCK + PAGE);
        let failed = engine.read(VOLUME, 0, MIB as u32).err();
        assert_eq!(failed, Some(StoreError::Damaged { offset: 5 * BLOCK }));
    });
}

#[test]
fn damage_never_gets_a_valid_checksum() {
    on_runtime(|world, dir| {
        let (_host, engine) = filled(world, dir);
        let extents = std::fs::File::options().write(true).open(dir.join("extents/00000000"));
        extents.unwrap().write_all_at(b"damage", PAGE).unwrap();
        let read =
            |offset, length| engine.read_with(VOLUME, offset, length as u32, Verify::ChangedPages);
        let found = read(0, BLOCK).unwrap();
        assert_eq!(found.sums, page_sums(0, &pattern(BLOCK, 1)));
        assert_ne!(found.sums, page_sums(0, &found.body));
        let damaged = Some(StoreError::Damaged { offset: PAGE });
        assert_eq!(engine.read(VOLUME, 0, BLOCK as u32).err(), damaged);
        assert_eq!(read(0, PAGE + 512).err(), damaged);
        assert_eq!(read(PAGE + 512, PAGE).err(), damaged);
        write(&engine, PAGE + 512, &[1; 512], 2);
        assert_eq!(read(0, BLOCK).err(), damaged);
    });
}

#[test]
fn only_large_writes_are_committed_early() {
    on_runtime(|world, dir| {
        let engine = Arc::<Host>::default().open(world, settings(dir)).unwrap();
        (0..5).for_each(|index| write(&engine, index * MIB, &[1; MIB as usize], index + 1));
        assert_eq!(engine.usage().dirty, 0);
        for block in 0..5 * MIB / PAGE {
            write(&engine, block * BLOCK, &[2; PAGE as usize], block + 9);
        }
        assert_eq!(engine.usage().dirty, 5 * MIB);
    });
}

/// A step grows with the time of a sync, so the clock is the host's, not the real one.
#[test]
fn checkpoint_syncs_in_steps_only_beside_small_syncs() {
    for (sync_millis, steps) in [(0, 3), (30, 2)] {
        on_runtime(|world, dir| {
            let (host, mib) = (Arc::<Host>::default(), pattern(MIB, 3));
            let engine = host.open(world, settings(dir)).unwrap();
            host.extents.sync_millis.store(sync_millis, SeqCst);
            let syncs_for_three_mib = |chunk: u64| {
                let before = engine.core.extent_syncs.read().count();
                (0..3).for_each(|at| write(&engine, chunk * CHUNK + at * MIB, &mib, 1));
                commit(&engine);
                assert!(read(&engine, chunk * CHUNK + MIB, mib.len()) == mib);
                engine.core.extent_syncs.read().count() - before
            };
            engine.note_journal_sync();
            assert_eq!(syncs_for_three_mib(0), 1, "that sync has met no checkpoint");
            let now = engine.core.world.clock.now();
            *engine.core.contended_until.lock() = now + Duration::from_secs(3600);
            assert_eq!(syncs_for_three_mib(1), steps, "with syncs of {sync_millis} ms");
        });
    }
}

#[test]
fn batches_follow_the_time_of_a_sync() {
    for (sync_millis, syncs) in [(1, 16), (30, 5)] {
        on_runtime(|world, dir| {
            let (host, engine) = filled(world, dir);
            host.extents.sync_millis.store(sync_millis, SeqCst);
            let bytes = pattern(MIB, 2);
            let stream = |mib: std::ops::Range<u64>| {
                mib.for_each(|mib| write(&engine, CHUNK + mib * MIB, &bytes, 2));
                host.extents.syncs.swap(0, SeqCst)
            };
            stream(0..100);
            commit(&engine);
            stream(0..0);
            assert_eq!(stream(100..184), syncs);
        });
    }
}
