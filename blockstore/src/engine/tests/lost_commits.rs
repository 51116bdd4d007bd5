//! A disk that loses or damages the last commit before a crash.

use super::*;
use crate::protocol::{chain_record::ChainRecord, identity::Stamp, map_file};

/// Commits `length` bytes twice, crashes, and destroys the second commit. A page goes to the journal,
/// and a block to the index.
fn lose_second_commit(world: &World, dir: &Path, length: u64, members: &str) {
    let engine = open(world, dir);
    let chains = ChainRecord::decode(&format!("bits 1\nchain 1 version 4 synced {members}\n"));
    let record = map_file::encode(Stamp { map: 1, epoch: 1, version: 4 }, &chains.unwrap());
    engine.set_map_stamp(record.as_bytes()).unwrap();
    let mut log = dir.join("journal.0");
    if length == BLOCK {
        let files = std::fs::read_dir(dir.join("index")).unwrap().map(|it| it.unwrap().path());
        log = files.filter(|path| path.extension().is_some_and(|it| it == "log")).max().unwrap();
    }
    write(&engine, 0, &pattern(length, 1), 1);
    commit(&engine);
    let before = std::fs::read(&log).unwrap();
    write(&engine, 0, &pattern(length, 2), 2);
    commit(&engine);
    drop(engine);
    std::fs::write(log, before).unwrap();
}

#[test]
fn damaged_last_commit_of_an_only_copy_is_refused() {
    for length in [PAGE, BLOCK] {
        on_runtime(|world, dir| {
            lose_second_commit(world, dir, length, "1:serving 2:syncing 3:spare");
            for _ in 0..2 {
                let refusal = reopen(world, &settings(dir)).map(drop).unwrap_err().to_string();
                assert!(refusal.contains("last synced writes"), "{refusal}");
            }
            std::fs::remove_file(dir.join("commits")).unwrap();
            assert_eq!(read(&reopened(world, dir), 0, length as usize), pattern(length, 1));
        });
    }
}

#[test]
fn damaged_last_commit_is_left_to_other_replicas() {
    on_runtime(|world, dir| {
        lose_second_commit(world, dir, PAGE, "1:serving 2:serving");
        let engine = reopened(world, dir);
        assert!(!engine.was_clean(), "the server must resync");
        drop(engine);
        std::fs::remove_file(dir.join("map")).unwrap();
        assert!(reopen(world, &settings(dir)).is_ok(), "the loss is reported only once");
    });
}
