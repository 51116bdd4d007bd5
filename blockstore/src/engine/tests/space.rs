//! Tests of space accounting on a nearly full disk.

use super::{host::Host, *};

const FREE: u64 = 1 << 30;

/// If a commit found no slot, every replica of the data would stop.
#[test]
fn pending_slots_are_not_free_space() {
    on_runtime(|world, dir| {
        let host = Arc::new(Host::default());
        host.disk.set_space(world::disk::Space { total: 2 * FREE, free: FREE });
        // A stepped engine runs no idle commits.
        let engine = host.open(world, settings(dir)).unwrap();
        let left = || {
            let usage = engine.usage();
            usage.space.free - usage.dirty
        };
        assert_eq!(left(), FREE);
        for block in 0..100 {
            write(&engine, block * BLOCK, &[1; 5 * PAGE as usize], block + 1);
        }
        assert_eq!(left(), FREE - 100 * BLOCK, "each takes a slot");
        write(&engine, 5000 * BLOCK, &[1; 4 * PAGE as usize], 2000);
        assert_eq!(left(), FREE - 101 * BLOCK, "a small write needs a slot at its checkpoint");
        commit(&engine);
        write(&engine, 0, &[2; PAGE as usize], 2001);
        let grown = rows::UNIT_SLOTS - 101;
        assert_eq!(left(), FREE + grown * BLOCK - PAGE, "this one has a slot");
    });
}
