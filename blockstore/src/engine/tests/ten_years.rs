//! The engine's counters at their values after ten years.

use super::{host::Host, *};
use crate::{engine::journal::Generation, ten_years::COUNTER_STARTS};

const ROUNDS: u64 = 4;

#[test]
fn engine_continues_at_its_ten_year_generation() {
    for start in COUNTER_STARTS {
        on_runtime(|world, dir| {
            let host = Arc::new(Host::default());
            let open = || host.open(world, settings(dir)).unwrap();
            let engine = open();
            let generation = Generation { number: start, previous_sum: 0 };
            let mut batch = Batch::default();
            batch.put(&rows::GENERATION_KEY, rows::generation_value(generation).to_vec());
            engine.core.index.write(batch).unwrap();
            drop(engine);

            // In each round a block needs a checkpoint, and a page only the journal. Then the
            // engine crashes.
            let order = |round: u64| start + 2 * round;
            for round in 0..ROUNDS {
                let engine = open();
                engine.core.state.lock().commits = start + round;
                engine.core.state.lock().slot_epoch = start + round;
                write(&engine, round * CHUNK, &pattern(BLOCK, round as u8), order(round));
                commit(&engine);
                write(&engine, round * CHUNK + BLOCK, &pattern(PAGE, 9), order(round) + 1);
                commit(&engine);
                assert!(engine.commits() > start + round);
                assert_eq!(
                    read(&engine, round * CHUNK, BLOCK as usize),
                    pattern(BLOCK, round as u8)
                );
            }

            let engine = open();
            assert!(index::generation(&*engine.core.index).unwrap().number >= start + ROUNDS);
            for round in 0..ROUNDS {
                let at = round * CHUNK;
                assert_eq!(read(&engine, at, BLOCK as usize), pattern(BLOCK, round as u8));
                assert_eq!(read(&engine, at + BLOCK, PAGE as usize), pattern(PAGE, 9));
                let stored = |at| engine.version(BlockId::containing(VOLUME, at)).unwrap();
                assert_eq!(stored(at), version(order(round)));
                assert_eq!(stored(at + BLOCK), version(order(round) + 1));
            }
        });
    }
}
