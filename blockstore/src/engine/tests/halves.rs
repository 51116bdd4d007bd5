//! The fast half: moves, and halves that are missing, foreign, old or full.

use std::{
    panic::{self, AssertUnwindSafe},
    sync::atomic::{AtomicU64, Ordering::SeqCst},
};

use world::testing::Operation;

use super::{
    host::{Host, METADATA},
    *,
};
use crate::{
    protocol::{chain_record::ChainRecord, identity::Stamp, map_file},
    store::SCRUB_REQUIRED,
};

/// Opens `root/disk`, with its half in `root/NAME` unless `name` is empty.
fn open_at(host: &Host, world: &World, root: &Path, name: &str) -> Result<Engine, StoreError> {
    host.open_with(world, settings(&root.join("disk")), (!name.is_empty()).then(|| root.join(name)))
}

fn stamp(version: u64) -> Vec<u8> {
    let chains = ChainRecord::decode("bits 0\nchain 0 version 4 synced 1:serving 2:serving\n");
    map_file::encode(Stamp { map: 1, epoch: 1, version }, &chains.unwrap()).into_bytes()
}

/// Commits two blocks to the index and a page to the journal.
fn store(engine: &Engine, round: u64) {
    write(engine, METADATA, &pattern(BLOCK, 7), 2 * round);
    write(engine, 0, &pattern(BLOCK, round as u8), 2 * round);
    commit(engine);
    write(engine, CHUNK, &pattern(PAGE, round as u8), 2 * round + 1);
    commit(engine);
    engine.set_map_stamp(&stamp(round)).unwrap();
}

fn copy(from: &Path, to: &Path) {
    assert!(
        std::process::Command::new("cp").arg("-a").args([from, to]).status().unwrap().success()
    );
}

#[test]
fn move_that_ends_at_any_step_loses_nothing() {
    for (from, to) in [("", "a"), ("a", "b"), ("a", "")] {
        on_runtime(|world, dir| {
            let (host, original) = (Host::default(), dir.join("original"));
            let root = dir.join("root");
            std::fs::create_dir(&root).unwrap();
            store(&open_at(&host, world, &root, from).unwrap(), 1);
            std::fs::rename(&root, &original).unwrap();
            for steps in 0.. {
                copy(&original, &root);
                // Unlike an error, unwinding leaves the files as a kill does.
                let (dying, calls) = (Host::default(), Arc::new(AtomicU64::new(0)));
                let counted = Arc::clone(&calls);
                dying.disk.intercept(move |call| {
                    let is_step = [Operation::Sync, Operation::SyncDir].contains(&call.operation);
                    if is_step && counted.fetch_add(1, SeqCst) == steps {
                        panic::resume_unwind(Box::new(()));
                    }
                    Ok(())
                });
                drop(panic::catch_unwind(AssertUnwindSafe(|| open_at(&dying, world, &root, to))));
                let wanted = [from, to][steps as usize % 2];
                let engine = open_at(&host, world, &root, wanted).unwrap();
                assert_eq!(read(&engine, 0, BLOCK as usize), pattern(BLOCK, 1), "{steps}");
                assert_eq!(read(&engine, CHUNK, PAGE as usize), pattern(PAGE, 1), "{steps}");
                assert_eq!(read(&engine, METADATA, BLOCK as usize), pattern(BLOCK, 7), "{steps}");
                assert_eq!((engine.map_stamp(), engine.was_clean()), (Ok(Some(stamp(1))), false));
                assert_eq!(engine.fast_half().is_none(), wanted.is_empty());
                assert_eq!(root.join("disk/index").exists(), wanted.is_empty());
                drop(engine);
                std::fs::remove_dir_all(&root).unwrap();
                if calls.load(SeqCst) <= steps {
                    assert!(steps > 5);
                    break;
                }
            }
        });
    }
}

#[test]
fn missing_or_foreign_half_is_named_and_a_remounted_one_is_found() {
    on_runtime(|world, dir| {
        let host = Host::default();
        store(&open_at(&host, world, dir, "ssd").unwrap(), 1);
        std::fs::rename(dir.join("ssd"), dir.join("elsewhere")).unwrap();
        for wanted in ["ssd", "", "new"] {
            let refusal = open_at(&host, world, dir, wanted).err().unwrap().to_string();
            assert!(refusal.ends_with("ssd is missing"), "{refusal}");
        }
        let other =
            |cluster| EngineConfig { cluster, ..settings(&dir.join(format!("other{cluster}"))) };
        let taken = host.open_with(world, other(6), Some(dir.join("elsewhere")));
        assert!(taken.err().unwrap().to_string().contains("files of another server"));
        drop(host.open_with(world, other(7), Some(dir.join("ssd"))).unwrap());
        let refusal = open_at(&host, world, dir, "ssd").err().unwrap().to_string();
        assert!(refusal.ends_with("ssd belongs to another disk"), "{refusal}");
        let engine = open_at(&host, world, dir, "elsewhere").unwrap();
        assert_eq!(read(&engine, CHUNK, PAGE as usize), pattern(PAGE, 1));
    });
}

#[test]
fn error_at_any_step_of_a_start_names_the_half_that_has_it() {
    for (half, other) in [("ssd", "disk"), ("disk", "ssd")] {
        on_runtime(|world, dir| {
            let host = Host::default();
            store(&open_at(&host, world, dir, "ssd").unwrap(), 1);
            for steps in 0.. {
                let (failing, calls) = (dir.join(half), Arc::new(AtomicU64::new(0)));
                let counted = Arc::clone(&calls);
                host.disk.intercept(move |call| {
                    match call.path.starts_with(&failing) && counted.fetch_add(1, SeqCst) >= steps {
                        true => Err(std::io::Error::other("injected")),
                        false => Ok(()),
                    }
                });
                let Err(error) = open_at(&host, world, dir, "ssd") else {
                    assert!(steps > 5);
                    break;
                };
                let names = |name| error.to_string().contains(dir.join(name).to_str().unwrap());
                let is_missing = error.to_string().contains("its fast half");
                assert!(names(half) && (is_missing || !names(other)), "{steps}: {error}");
            }
        });
    }
}

#[test]
fn old_image_of_either_half_counts_as_old_and_is_scrubbed() {
    for half in ["disk", "ssd"] {
        on_runtime(|world, dir| {
            let host = Host::default();
            for round in 1..=2 {
                let engine = open_at(&host, world, dir, "ssd").unwrap();
                store(&engine, round);
                engine.close(true).unwrap();
                drop(engine);
                copy(&dir.join(half), &dir.join(format!("image{round}")));
            }
            std::fs::remove_dir_all(dir.join(half)).unwrap();
            std::fs::rename(dir.join("image1"), dir.join(half)).unwrap();
            let engine = open_at(&host, world, dir, "ssd").unwrap();
            assert_eq!(engine.map_stamp(), Ok(Some(stamp(1))));
            assert_eq!(engine.core.dir.outdated_half, Some(dir.join(half)));
            assert!(dir.join("disk").join(SCRUB_REQUIRED).exists());
            assert_eq!(engine.was_clean(), half == "disk");
        });
    }
}

#[test]
fn metadata_is_on_the_half_while_that_has_room_and_its_slots_are_reused() {
    on_runtime(|world, dir| {
        let host = Host::default();
        let space = |total, free| host.disk.set_space(world::disk::Space { total, free });
        let store_all = |engine: &Engine, round: u64| {
            for block in 0..300 {
                let bytes = pattern(BLOCK, (round + block) as u8);
                write(engine, METADATA + block * BLOCK, &bytes, round * 300 + block);
                if block % 50 == 49 {
                    commit(engine);
                }
            }
        };
        let reads_of_disk = |engine: &Engine, round: u64| {
            let is_on_disk = |block: &u64| {
                let before = host.extents.reads.load(SeqCst);
                let found = read(engine, METADATA + block * BLOCK, BLOCK as usize);
                assert_eq!(found, pattern(BLOCK, (round + block) as u8));
                host.extents.reads.load(SeqCst) > before
            };
            (0..300).filter(is_on_disk).count()
        };
        space(1 << 36, 1 << 35);
        let engine = open_at(&host, world, dir, "ssd").unwrap();
        write(&engine, METADATA, &pattern(BLOCK, 0), 1);
        commit(&engine);
        discard(&engine, METADATA, BLOCK, 2);
        commit(&engine);
        // The half keeps its first unit, and may get no other.
        space(1 << 36, 140 << 20);
        store_all(&engine, 1);
        assert_eq!(reads_of_disk(&engine, 1), 300 - 256);

        space(1 << 36, 1 << 35);
        (2..6).for_each(|round| store_all(&engine, round));
        drop(engine);
        let file = dir.join("ssd/extents.metadata/33554432");
        for place in ["ssd", "", "ssd"] {
            let engine = open_at(&host, world, dir, place).unwrap();
            assert_eq!((reads_of_disk(&engine, 5), engine.usage().slots), (0, 300));
            assert_eq!(file.exists(), place == "ssd");
        }
        assert_eq!(std::fs::metadata(&file).unwrap().len(), 2 * 256 * BLOCK);

        std::fs::remove_file(file).unwrap();
        drop(open_at(&host, world, dir, "ssd").unwrap());
        assert!(dir.join("disk").join(SCRUB_REQUIRED).exists());
    });
}

#[test]
fn disk_that_gives_up_its_half_starts_empty() {
    for wanted in ["", "ssd", "new"] {
        on_runtime(|world, dir| {
            let host = Host::default();
            let engine = open_at(&host, world, dir, "ssd").unwrap();
            store(&engine, 1);
            engine.probe();
            drop(engine);
            std::fs::remove_dir_all(dir.join("ssd")).unwrap();
            super::super::halves::abandon(&*world.disk, &dir.join("disk")).unwrap();
            let engine = open_at(&host, world, dir, wanted).unwrap();
            assert_eq!((engine.usage().slots, engine.map_stamp()), (0, Ok(None)));
        });
    }
}

#[test]
fn only_the_servers_own_entries_are_deleted() {
    let foreign =
        ["notes", "sub/1", "index/notes", "index/sub/1", "journals/notes", "journals/9/1"];
    // The last two halves lie inside a directory that the move empties.
    let moves = [("", "a"), ("a", "b"), ("a", ""), ("a", "a/a"), ("", "disk/journals/a")];
    for (from, to) in moves {
        on_runtime(|world, dir| {
            let host = Host::default();
            store(&open_at(&host, world, dir, from).unwrap(), 1);
            let places = ["disk", from].into_iter().filter(|it| !it.is_empty());
            let files: Vec<_> =
                places.flat_map(|it| foreign.map(|name| dir.join(it).join(name))).collect();
            for file in &files {
                std::fs::create_dir_all(file.parent().unwrap()).unwrap();
                std::fs::File::create_new(file).unwrap();
            }
            for _ in 0..2 {
                let engine = open_at(&host, world, dir, to).unwrap();
                assert_eq!(engine.fast_half().is_none(), to.is_empty(), "{from} to {to}");
                assert_eq!(read(&engine, METADATA, BLOCK as usize), pattern(BLOCK, 7));
                assert_eq!(read(&engine, CHUNK, PAGE as usize), pattern(PAGE, 1));
            }
            let old = dir.join(if from.is_empty() { "disk" } else { from });
            assert!(!old.join("index/CURRENT").exists() && !old.join("journal.0").exists());
            super::super::halves::abandon(&*world.disk, &dir.join("disk")).unwrap();
            for file in &files {
                assert!(file.exists(), "{from} to {to}: {}", file.display());
            }
        });
    }
}

/// Makes the directory `ssd` report `free` bytes, and the disk 32 of 64 GiB.
fn set_free_on_ssd(host: &Host, free: u64) {
    let disk = Arc::downgrade(&host.disk);
    host.disk.intercept(move |call| {
        if let (Operation::Space, Some(disk)) = (call.operation, disk.upgrade()) {
            let free = if call.path.ends_with("ssd") { free } else { 1 << 35 };
            disk.set_space(world::disk::Space { total: 1 << 36, free });
        }
        Ok(())
    });
}

#[test]
fn reserve_of_the_half_stands_for_that_of_the_disk() {
    on_runtime(|world, dir| {
        let host = Host::default();
        // Servers of the same cluster in other tests would share the space.
        let cluster = u128::from(std::process::id()) << 8 | 129;
        let config = EngineConfig { cluster, ..settings(&dir.join("disk")) };
        let engine = host.open_with(world, config, Some(dir.join("ssd"))).unwrap();
        // The half has a reserve of 128 MiB, and the disk one of 256 MiB.
        for (ssd_mib, free_mib) in [(1000, 32 << 10), (129, 512), (128, 256), (96, 192), (0, 0)] {
            set_free_on_ssd(&host, ssd_mib << 20);
            assert_eq!(engine.usage().space.free >> 20, free_mib, "{ssd_mib}");
            assert_eq!(engine.offer(256 << 20).free >> 20, free_mib.saturating_sub(256));
        }
        // Larger disks have reserves of a thousandth, and at most 4 GiB. Both devices report this space.
        host.disk.intercept(|_| Ok(()));
        for (total, free_mib, offered_mib) in [(1 << 40, 1000, 0), (1 << 50, 5000, 904)] {
            host.disk.set_space(world::disk::Space { total, free: free_mib << 20 });
            assert_eq!(engine.offer(crate::reserve_of(total)).free, offered_mib << 20);
        }
    });
}

#[test]
fn metadata_leaves_room_for_the_journals_and_the_logs() {
    // The reserve takes 128 MiB, and the index of the disk's free space as much.
    for (ssd_mib, is_on_half) in [(300, false), (600, false), (700, true)] {
        on_runtime(|world, dir| {
            let host = Host::default();
            set_free_on_ssd(&host, ssd_mib << 20);
            let cluster = u128::from(std::process::id()) << 8 | 130;
            let config = EngineConfig { cluster, ..settings(&dir.join("disk")) };
            let engine = host.open_with(world, config, Some(dir.join("ssd"))).unwrap();
            write(&engine, METADATA, &pattern(BLOCK, 7), 1);
            engine.close(true).unwrap();
            assert_eq!(dir.join("ssd/extents.metadata/33554432").exists(), is_on_half, "{ssd_mib}");
        });
    }
}
