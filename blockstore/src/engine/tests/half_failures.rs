//! A directory that other programs have changed.

use super::*;

/// An engine with a block in an extent file, and with a table file in its index.
fn used(world: &World, dir: &Path) -> Engine {
    let engine = open(world, dir);
    write(&engine, 0, &pattern(8 * BLOCK, 1), 1);
    commit(&engine);
    drop(engine);
    reopened(world, dir)
}

#[test]
fn probe_stops_an_engine_whose_files_were_deleted() {
    for (folder, part) in [
        ("", "journal.1"),
        ("extents", "00000000"),
        ("index", "CURRENT"),
        ("index", "MANIFEST-"),
        ("index", ".log"),
        ("index", ".sst"),
    ] {
        on_runtime(|world, dir| {
            let engine = used(world, dir);
            engine.probe();
            assert_eq!(engine.failure(), None);
            for path in world.disk.list(&dir.join(folder)).unwrap() {
                if path.file_name().unwrap().to_str().unwrap().contains(part) {
                    std::fs::remove_file(path).unwrap();
                }
            }
            engine.probe();
            let failure = engine.failure().unwrap_or_else(|| panic!("{part} is not missed"));
            assert!(failure.contains(part) && failure.contains("is gone"), "{failure}");
        });
    }
}

#[test]
fn deleted_extent_file_is_not_replaced_unnoticed() {
    on_runtime(|world, dir| {
        drop(used(world, dir));
        assert!(!dir.join("scrub.required").exists());
        std::fs::remove_file(dir.join("extents/00000000")).unwrap();
        let read = reopened(world, dir).read(VOLUME, 0, 4096);
        assert!(matches!(read, Err(StoreError::Damaged { .. })));
        assert!(dir.join("scrub.required").exists());
    });
}

#[test]
fn index_that_cannot_be_written_is_not_given_up() {
    on_runtime(|world, dir| {
        drop(open(world, dir));
        std::fs::remove_file(dir.join("index/LOCK")).unwrap();
        std::fs::create_dir(dir.join("index/LOCK")).unwrap();
        let error =
            Engine::open(world, settings(dir), &Default::default()).err().unwrap().to_string();
        assert!(error.contains("keep the server's files") && !error.contains("empty"), "{error}");
    });
}

#[test]
fn extent_file_that_was_seen_is_not_created_again() {
    on_runtime(|world, dir| {
        let file = dir.join("00000000");
        std::fs::write(&file, b"").unwrap();
        let files = Files::open(world, dir, None).unwrap();
        assert!(!files.lacks_any([0].into_iter()));
        std::fs::remove_file(&file).unwrap();
        assert!(files.allocated(0).is_err() && !file.exists());
    });
}
