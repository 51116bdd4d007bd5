//! Tests of the files of journal replicas.

use parking_lot::Mutex;
use world::{
    OpenMode, World,
    testing::{FaultyDisk, Operation},
};

use super::{
    segments::{Segments, encode_frame, encode_records},
    table::Table,
};
use crate::{
    disk::Fence,
    ids::Volume,
    protocol::{
        journal::{JournalId, JournalOp},
        request::Reply,
    },
    quorum::Batch,
    ten_years::COUNTER_STARTS,
};

const BYTES: u64 = 512;

fn id(session: u64) -> JournalId {
    JournalId { volume: Volume(1), session: Fence(session), epoch: 1 }
}

fn batch(number: u64) -> Batch {
    Batch { at: number * BYTES, bytes: vec![number as u8; BYTES as usize].into() }
}

#[tokio::test]
async fn reused_segments_keep_the_needed_batches() {
    let (world, directory) = (World::real(), tempfile::tempdir().unwrap());
    let load = || Segments::load(&world, directory.path().join("journals"), 16 << 10).unwrap();
    let (mut segments, table) = load();
    let table = Mutex::new(table);
    let mut execute = |session, op| {
        table.lock().execute(id(session), op);
        segments.commit(&table).unwrap();
    };
    for session in 1..=3 {
        execute(session, JournalOp::Open { servers: Vec::new(), copied: 0 });
        execute(session, JournalOp::Append { batch: batch(0), copied: 0 });
    }
    execute(3, JournalOp::Remove);
    for number in 1..60 {
        execute(
            2,
            JournalOp::Append { batch: batch(number), copied: number.saturating_sub(5) * BYTES },
        );
        let stored = |table: &Table| [1, 2, 3].map(|session| table.read(id(session), 0, None));
        assert_eq!(stored(&load().1), stored(&table.lock()), "after batch {number}");
    }
    let idle = Reply::Batches { batches: vec![batch(0)], more: false, copied: 0 };
    assert_eq!(load().1.read(id(1), 0, None), idle);
    assert_eq!(load().1.read(id(3), 0, None), Reply::UnknownJournal);
    assert!(world.disk.list(&directory.path().join("journals")).unwrap().len() <= 5);
}

#[tokio::test]
async fn failed_sync_leaves_no_hole_in_a_replica() {
    // The failed frame begins a file, continues one, or begins one that is reused.
    for failing in 0..20 {
        let disk = FaultyDisk::in_memory();
        let world = World { disk: disk.clone(), ..World::real() };
        let load = || Segments::load(&world, "/journals".into(), 16 << 10);
        let (mut segments, table) = load().unwrap();
        let table = Mutex::new(table);
        table.lock().execute(id(1), JournalOp::Open { servers: Vec::new(), copied: 0 });
        for number in 0..=failing {
            let copied = number * BYTES;
            table.lock().execute(id(1), JournalOp::Append { batch: batch(number), copied });
            if number == failing {
                disk.fail(Operation::Sync, std::io::ErrorKind::Other);
            }
            assert_eq!(segments.commit(&table).is_err(), number == failing);
        }
        drop(load());
        disk.stop_failing(Operation::Sync);
        let stored = || load().unwrap().1.read(id(1), 0, None);
        let after_restart = stored();
        disk.lose_power(|| false);
        assert_eq!(stored(), after_restart, "batch {failing}");
    }
}

#[test]
fn full_table_refuses_replicas_until_one_is_removed() {
    let (mut table, open) = (Table::default(), JournalOp::Open { servers: Vec::new(), copied: 0 });
    (0..1 << 16).for_each(|session| table.apply(id(session), open.clone(), None));
    assert!(table.has_room_for(id(0), &open) && !table.has_room_for(id(1 << 16), &open));
    table.apply(id(0), JournalOp::Remove, None);
    assert!(table.has_room_for(id(1 << 16), &open));
}

#[tokio::test]
async fn segments_continue_at_their_ten_year_generation() {
    let world = World::real();
    for start in COUNTER_STARTS {
        let directory = tempfile::tempdir().unwrap();
        let records = [(id(1), JournalOp::Open { servers: Vec::new(), copied: 0 })];
        let file = world.disk.open(&directory.path().join("0"), OpenMode::Create).unwrap();
        file.write_all_at(&encode_frame(&encode_records(&records), start, 5), 0).unwrap();
        let load = || Segments::load(&world, directory.path().to_owned(), 16 << 10).unwrap();
        // The first commit after a restart begins a new segment.
        for number in 0..4 {
            let (mut segments, table) = load();
            let table = Mutex::new(table);
            table.lock().execute(id(1), JournalOp::Append { batch: batch(number), copied: 0 });
            segments.commit(&table).unwrap();
            let (_, stored) = load();
            assert_eq!(stored.needed_bytes().into_keys().last(), Some(start + number + 1));
            let batches = (0..=number).map(batch).collect();
            let expected = Reply::Batches { batches, more: false, copied: 0 };
            assert_eq!(stored.read(id(1), 0, None), expected);
        }
    }
}
