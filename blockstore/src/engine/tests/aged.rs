//! A disk whose free slots lie between other blocks.

use super::{host::Host, *};

const MIB: u64 = 1 << 20;

/// How often a read of `blocks` in order must jump to another slot.
fn jumps(engine: &Engine, blocks: std::ops::Range<u64>) -> usize {
    let key = |block| Key::of(BlockId { volume: VOLUME, block });
    let slot = |block| index::entry(&*engine.core.index, key(block)).unwrap().unwrap().slot.0;
    blocks.map(slot).collect::<Vec<_>>().windows(2).filter(|it| it[0] + 1 != it[1]).count()
}

/// Leaves 2,048 slots of which every third is free, and returns what the engine then offers.
fn age(host: &Host, engine: &Engine) -> u64 {
    (0..2048).for_each(|block| write(engine, block * BLOCK, &[1; 5 * PAGE as usize], 1));
    commit(engine);
    (0..2048).step_by(3).for_each(|block| discard(engine, block * BLOCK, BLOCK, 2));
    (0..3).for_each(|_| host.tick(engine));
    engine.usage().space.free
}

#[test]
fn large_file_lies_in_runs_on_an_aged_disk() {
    for (piece, restarts) in [(4 * MIB, false), (MIB, true), (5 * BLOCK, false), (BLOCK / 2, true)]
    {
        on_runtime(|world, dir| {
            let host = Host::default();
            host.disk.set_space(world::disk::Space { total: 4096 * MIB, free: 1024 * MIB });
            let mut engine = host.open(world, settings(dir)).unwrap();
            let free = age(&host, &engine);
            assert_eq!(free, 1024 * MIB + 683 * BLOCK, "the fragments count as free");
            if restarts {
                drop(engine);
                engine = host.open(world, settings(dir)).unwrap();
                host.tick(&engine);
                assert_eq!(engine.usage().space.free, free);
            }
            for (small, offset) in (0..).zip((0..20 * MIB).step_by(piece as usize)) {
                write(&engine, 4 * CHUNK + offset, &pattern(piece, 3), 3);
                write(&engine, 8 * CHUNK + (small % 40) * 2 * BLOCK, &pattern(PAGE, 4), 4);
                commit(&engine);
            }
            // Only in its second MiB does a file show that it is growing.
            assert!(jumps(&engine, 4096 + 16..4096 + 320) <= 1, "{piece}");
            assert_eq!(read(&engine, 4 * CHUNK, piece as usize), pattern(piece, 3));
        });
    }
}

#[test]
fn nearly_full_disk_uses_its_fragments() {
    on_runtime(|world, dir| {
        let host = Host::default();
        host.disk.set_space(world::disk::Space { total: 4096 * MIB, free: 1000 * MIB });
        let engine = host.open(world, settings(dir)).unwrap();
        age(&host, &engine);
        (0..10)
            .for_each(|part| write(&engine, 4 * CHUNK + part * 4 * MIB, &pattern(4 * MIB, 3), 3));
        commit(&engine);
        assert_eq!(std::fs::metadata(dir.join("extents/00000000")).unwrap().len(), 128 * MIB);
    });
}

#[test]
fn pass_over_the_holes_holds_up_no_commit() {
    on_runtime(|world, dir| {
        let host = Host::default();
        host.disk.set_space(world::disk::Space { total: 4096 * MIB, free: 1024 * MIB });
        let free = age(&host, &host.open(world, settings(dir)).unwrap());
        let engine = host.open(world, settings(dir)).unwrap();
        // A commit needs the allocator.
        let core = Arc::clone(&engine.core);
        let (sender, was_locked) = std::sync::mpsc::channel();
        let look = move || sender.send(core.slots.is_locked()).unwrap();
        *host.extents.before_allocation.lock() = Some(Box::new(look));
        host.tick(&engine);
        assert_eq!(was_locked.try_recv(), Ok(false));
        assert_eq!(engine.usage().space.free, free);
    });
}
