//! A directory that other programs have changed.

use super::*;

#[test]
fn probe_stops_an_engine_whose_files_were_deleted() {
    on_runtime(|world, dir| {
        let engine = open(world, dir);
        engine.probe();
        assert_eq!(engine.failure(), None);
        std::fs::remove_file(dir.join("journal.1")).unwrap();
        engine.probe();
        assert!(engine.failure().unwrap().contains("journal.1 is gone"));
    });
}

#[test]
fn index_that_cannot_be_written_is_not_given_up() {
    on_runtime(|world, dir| {
        drop(open(world, dir));
        std::fs::remove_file(dir.join("index/LOCK")).unwrap();
        std::fs::create_dir(dir.join("index/LOCK")).unwrap();
        let error = Engine::open(world, settings(dir)).err().unwrap().to_string();
        assert!(error.contains("keep the server's files") && !error.contains("empty"), "{error}");
    });
}
