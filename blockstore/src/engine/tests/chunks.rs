//! The rows of chunks: that they agree with the blocks, and what routine work reads.

use std::sync::atomic::Ordering::Relaxed;

use proptest::prelude::*;

use super::{concurrent::open_hooked, host::Host, *};
use crate::{
    changes::Granularity,
    disk::Fence,
    snapshot::{Catalog, Command, VolumeCommand},
    store::{changes::Views, chunks, garbage, space},
};

fn install(engine: &Engine, block: BlockId, pages: u16, order: u64) {
    let body = vec![order as u8; pages.count_ones() as usize * PAGE as usize];
    let (sums, version) = (page_sums(0, &body), version(order));
    let version = if order == 0 { BlockVersion::default() } else { version };
    let content = BlockContent { version, pages, sums, body: body.into(), ..Default::default() };
    engine.install(block, &content).unwrap();
}

fn difference(engine: &Engine) -> Option<String> {
    chunks::compare_with_listing(engine, HashRange::ALL).unwrap()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn chunk_rows_agree_with_the_blocks_after_every_step(
        steps in prop::collection::vec((0..8_u8, 0..3_u32, 1022..1026_u64), 1..40),
    ) {
        on_runtime(|world, dir| {
            let host = Host::default();
            let mut engine = host.open(world, settings(dir)).unwrap();
            for (order, (step, epoch, block)) in (1..).zip(steps) {
                let id = BlockId { volume: VOLUME.in_epoch(epoch), block };
                match step {
                    0 => write(&engine, id.start(), &pattern(PAGE, 1), order),
                    1 => install(&engine, id, 1, order),
                    2 => install(&engine, id, 0, order),
                    3 => install(&engine, id, 0, 0),
                    4 => discard(&engine, id.start(), BLOCK << (4 * epoch), order),
                    5 | 6 => commit(&engine),
                    _ => {
                        drop(engine);
                        engine = host.open(world, settings(dir)).unwrap();
                    }
                }
                assert_eq!(difference(&engine), None);
            }
            assert_eq!(engine.core.correct(HashRange::ALL), Ok((0, None)));
        });
    }
}

/// Stores `count` whiteouts, which need no slots, in the current epoch of `volume`.
fn fill(engine: &Engine, catalog: &Catalog, volume: Volume, count: u64) {
    let volume = catalog.stamp(volume).unwrap();
    (0..count).for_each(|block| install(engine, BlockId { volume, block }, 0, 1));
    commit(engine);
}

fn take(catalog: &mut Catalog, name: &str) -> (u32, Volume) {
    let session = Fence(catalog.revision().into());
    catalog.apply(VOLUME, &Command::begin(session, name, None)).unwrap();
    let id = catalog.revision();
    catalog.apply(VOLUME, &Command::Complete { session, id }).unwrap();
    (id, catalog.find(VOLUME, name).unwrap().handle)
}

fn delete_rows(engine: &Engine, kinds: &[u8]) {
    let mut batch = Batch::default();
    for kind in kinds {
        let mut delete = |key: &[u8], _: &[u8]| {
            batch.delete(key);
            true
        };
        engine.core.index.each(&[*kind], &[kind + 1], &mut delete).unwrap();
    }
    engine.core.index.write(batch).unwrap();
}

#[test]
fn rows_of_an_older_index_are_built_beside_writes_and_restarts() {
    on_runtime(|world, dir| {
        let (host, mut catalog) = (Host::default(), Catalog::default());
        take(&mut catalog, "first");
        let engine = host.open(world, settings(dir)).unwrap();
        fill(&engine, &catalog, VOLUME, 40 << 10);
        delete_rows(&engine, b"cek");
        drop(engine);
        let mut steps = 0;
        let engine = loop {
            let engine = host.open(world, settings(dir)).unwrap();
            if engine.core.is_complete() {
                break engine;
            }
            steps += 1;
            assert!(steps <= 3);
            (0..40).for_each(|chunk| write(&engine, chunk * CHUNK + steps * BLOCK, &[1; 512], 9));
            engine.core.build_step().unwrap();
            commit(&engine);
        };
        assert_eq!((steps, difference(&engine)), (3, None));
    });
}

#[test]
fn wrong_rows_are_found_and_corrected() {
    for kind in *b"ceb" {
        on_runtime(|world, dir| {
            let engine = open(world, dir);
            write(&engine, 0, &pattern(BLOCK, 1), 1);
            commit(&engine);
            delete_rows(&engine, &[kind]);
            assert!(difference(&engine).is_some());
            assert_eq!(engine.core.correct(HashRange::ALL), Ok((1, None)));
            assert_eq!(difference(&engine), None);
        });
    }
}

/// The rows that each kind of routine work scans, beside `stored` blocks that it does not concern.
fn rows_scanned(stored: u64) -> Vec<u64> {
    let mut counts = Vec::new();
    on_runtime(|world, dir| {
        let ((engine, hooks), mut catalog) = (open_hooked(world, dir), Catalog::default());
        let (group, store) = (HashRange::ALL, &*engine);
        let (first, _) = take(&mut catalog, "empty");
        catalog.apply(VOLUME, &Command::Delete { id: first }).unwrap();
        fill(&engine, &catalog, VOLUME, stored);
        let (old, from) = take(&mut catalog, "old");
        let volume = catalog.stamp(VOLUME).unwrap();
        (0..3).for_each(|it| install(&engine, BlockId { volume, block: it << 10 }, 1, 2));
        let (_, to) = take(&mut catalog, "new");
        let create = VolumeCommand::Create { request: 1, name: "small".into(), size: None };
        catalog.apply(VOLUME, &Command::Volume(create)).unwrap();
        let small = catalog.find_volume("small").unwrap().handle;
        fill(&engine, &catalog, small, 5);

        let mut count = || counts.push(hooks.rows_scanned.swap(0, Relaxed));
        count();
        let view = |volume| catalog.view(volume).unwrap().unwrap().clone();
        let (from, to, granularity) = (Some(view(from)), view(to), Granularity::Block);
        let views = Views { base: VOLUME, from, to, granularity, except_shared: None };
        let page = views.list(store, group).unwrap();
        assert_eq!(page.chunks.len(), 3);
        count();
        space::measure_snapshots(store, &catalog, VOLUME, group, Default::default()).unwrap();
        count();
        let delete = VolumeCommand::Delete { session: Fence(1), with_snapshots: false };
        for (volume, command, chunks) in
            [(VOLUME, Command::Delete { id: old }, 3), (small, Command::Volume(delete), 1)]
        {
            let before = catalog.clone();
            catalog.apply(volume, &command).unwrap();
            let found = garbage::suspect_chunks(store, group, &catalog.suspect_epochs(&before));
            assert_eq!(found.unwrap().len(), chunks);
            count();
        }
        let sizes = space::measure_volumes(store, &catalog, group, Default::default()).unwrap();
        assert_eq!(sizes[&VOLUME].used, 3 * BLOCK);
        count();
    });
    counts.split_off(1)
}

#[test]
fn routine_work_reads_no_more_rows_with_ten_times_the_data() {
    // Only the sizes of all volumes need a row for each chunk.
    assert_eq!(rows_scanned(4 << 10), [9, 9, 3, 1, 4 + 4]);
    assert_eq!(rows_scanned(40 << 10), [9, 9, 3, 1, 40 + 4]);
}
