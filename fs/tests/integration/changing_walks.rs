//! Walks that change another mount's files by their inode numbers, as `chmod -R` and `cp -al` do.

use std::time::Duration;

use blockstore::testing::MemoryDisk;
use fs::{InodeNo, SetAttributes};
use lockservice::{Locks as _, Mode, Service as _, Span, testing::LocalLocks};
use world::{Time, World, testing::simulate};

use crate::common::{Mount, ROOT, Volume, close};

const FILES: u64 = 1000;

/// A volume whose first mount has written a tree, with `width` files in each directory.
async fn tree(world: &World, width: u64) -> (Volume, Mount, Vec<InodeNo>) {
    let volume = Volume::in_world(world.clone(), MemoryDisk::new()).await;
    let creator = volume.mount().await;
    let top = creator.dir(ROOT, "top").await;
    let mut directories = Vec::new();
    for number in 0..FILES / width {
        directories.push(creator.dir(top, &number.to_string()).await);
        for file in 0..width {
            creator.file(directories[number as usize], &file.to_string(), b"some").await;
        }
    }
    creator.fs.sync().await.unwrap();
    (volume, creator, directories)
}

/// Looks up the files of `dir`, in the order of its listing.
async fn files_in(mount: &Mount, dir: InodeNo) -> Vec<InodeNo> {
    let mut files = Vec::new();
    for name in mount.fs.readdir(dir, 0, 2000, false).await.unwrap() {
        let name = std::str::from_utf8(&name.name).unwrap().to_owned();
        if !name.starts_with('.') {
            files.push(mount.find(dir, &name).await.unwrap().attributes.ino);
        }
    }
    files
}

async fn chmod(mount: &Mount, file: InodeNo) {
    let set = SetAttributes { mode: Some(0o600), ..SetAttributes::default() };
    mount.fs.setattr(file, set).await.unwrap();
}

fn count_exclusive(mount: &Mount, inos: &[InodeNo]) -> usize {
    inos.iter().filter(|ino| mount.clerk.held(ino.lock(), Mode::Exclusive).is_some()).count()
}

#[test]
fn locks_move_in_batches() {
    for (width, links) in [(5, false), (50, false), (50, true), (FILES, false)] {
        simulate(|world| async move {
            let (volume, creator, directories) = tree(&world, width).await;
            let walker = volume.mount().await;
            let target = walker.dir(ROOT, "target").await;
            let before = creator.fs.stats().revocations;
            let top = walker.find(ROOT, "top").await.unwrap().attributes.ino;
            for number in 0..directories.len() {
                let dir = walker.find(top, &number.to_string()).await.unwrap().attributes.ino;
                for file in files_in(&walker, dir).await {
                    match links {
                        true => drop(
                            walker
                                .fs
                                .link(file, target, &file.0.to_string().into_bytes())
                                .await
                                .unwrap(),
                        ),
                        false => chmod(&walker, file).await,
                    }
                }
            }
            let moves = creator.fs.stats().revocations - before;
            assert!(moves <= FILES / 5, "{moves} revocations, with directories of {width}");
            close(volume, creator, walker).await;
        });
    }
}

/// The runs of adjacent numbers are short in such a tree, because each directory lies between its siblings' files.
#[test]
fn removal_of_small_directories_rarely_waits() {
    simulate(|world| async move {
        let (volume, _creator, directories) = tree(&world, 2).await;
        let remover = volume.mount().await;
        let top = remover.find(ROOT, "top").await.unwrap().attributes.ino;
        let mut misses = 0;
        for (number, dir) in directories.iter().enumerate() {
            remover.find(top, &number.to_string()).await.unwrap();
            for file in files_in(&remover, *dir).await.into_iter().take(1) {
                misses += u64::from(remover.clerk.held(file.lock(), Mode::Exclusive).is_none());
            }
            for name in ["0", "1"] {
                remover.fs.unlink(*dir, name.as_bytes()).await.unwrap();
            }
            remover.fs.rmdir(top, number.to_string().as_bytes()).await.unwrap();
        }
        assert!(misses <= FILES / 50, "{misses} directories began with a miss");
    });
}

/// Programs that fill several directories at once give each of them scattered numbers.
#[test]
fn long_removal_of_scattered_files_moves_few_locks() {
    simulate(|world| async move {
        let volume = Volume::in_world(world.clone(), MemoryDisk::new()).await;
        let creator = volume.mount().await;
        let directories = [creator.dir(ROOT, "even").await, creator.dir(ROOT, "odd").await];
        let names = Vec::from_iter((0..2 * FILES).map(|number| number.to_string()));
        for name in &names {
            for dir in directories {
                creator.file(dir, name, b"").await;
            }
        }
        creator.fs.sync().await.unwrap();
        let remover = volume.mount().await;
        let before = creator.fs.stats().revocations;
        for dir in directories {
            for name in &names {
                remover.fs.unlink(dir, name.as_bytes()).await.unwrap();
            }
        }
        let moves = creator.fs.stats().revocations - before;
        assert!(moves <= 4 * FILES / 5, "{moves} revocations");
    });
}

#[test]
fn batch_leaves_a_silent_holder_alone() {
    const LEASE: Duration = Duration::from_secs(30);
    simulate(|world| async move {
        let mut volume = Volume::in_world(world.clone(), MemoryDisk::new()).await;
        volume.locks = LocalLocks::with_lease(world.clone(), LEASE);
        let creator = volume.mount().await;
        let dir = creator.dir(ROOT, "dir").await;
        let mut files = Vec::new();
        for number in 0..100 {
            files.push(creator.file(dir, &number.to_string(), b"").await);
        }
        let silent = volume.locks.open("silent").await.unwrap();
        silent.outlast_outages(10 * LEASE);
        let lock = Span::one(files.remove(50).lock());
        drop(silent.acquire(lock, lock, Mode::Exclusive).await.unwrap());
        world.clock.sleep(Duration::from_secs(1)).await;
        silent.abandon();
        world.clock.sleep(2 * LEASE).await;
        let (walker, started) = (volume.mount().await, world.clock.now());
        for name in (0..100).filter(|number| *number != 50) {
            walker.fs.unlink(dir, name.to_string().as_bytes()).await.unwrap();
        }
        assert!(world.clock.now().since(started) < Duration::from_secs(1));
        world.clock.sleep(LEASE).await;
        let sessions = volume
            .locks
            .server()
            .list_sessions(lockservice::Reports::Fresh, Time::NEVER)
            .await
            .unwrap();
        assert!(sessions.iter().any(|it| it.session == silent.session() && it.is_silent()));
    });
}

#[test]
fn batches_follow_the_locks_that_were_used() {
    simulate(|world| async move {
        let (volume, _creator, directories) = tree(&world, FILES).await;
        let walker = volume.mount().await;
        let mut files = files_in(&walker, directories[0]).await;
        files.sort_unstable();
        let is_taken = |file: &&InodeNo| walker.clerk.held(file.lock(), Mode::Exclusive).is_some();
        for (used, file) in files.iter().step_by(100).enumerate() {
            chmod(&walker, *file).await;
            let taken = files.iter().filter(is_taken).count();
            assert!(taken <= 1 + 17 * used, "{taken} locks for {} files", used + 1);
            world.clock.sleep(Duration::from_millis(10)).await;
        }
    });
}

/// Readers would wait for the whole lease of a mount that falls silent with such locks.
#[test]
fn walk_keeps_only_the_locks_that_it_used() {
    simulate(|world| async move {
        let (volume, _creator, directories) = tree(&world, 50).await;
        let walker = volume.mount_without_loans().await;
        walker.find(ROOT, "top").await.unwrap();
        let mut files = files_in(&walker, directories[0]).await;
        files.extend(files_in(&walker, directories[1]).await);
        let (changed, others) = files.split_at(40);
        for file in changed {
            chmod(&walker, *file).await;
        }
        let taken = |inos: &[InodeNo]| count_exclusive(&walker, inos);
        assert!(taken(others) > 0);
        assert_eq!(taken(&[ROOT]), 0);
        world.clock.sleep(Duration::from_secs(5)).await;
        assert_eq!([taken(changed), taken(others), taken(&directories)], [changed.len(), 0, 0]);
    });
}

#[test]
fn small_exclusive_batches_take_no_lock_of_a_file_between_theirs() {
    for removes in [false, true] {
        simulate(|world| async move {
            let volume = Volume::in_world(world.clone(), MemoryDisk::new()).await;
            let creator = volume.mount().await;
            let (own, other) = (creator.dir(ROOT, "own").await, creator.dir(ROOT, "other").await);
            let names = Vec::from_iter((0..100).map(|number| number.to_string()));
            let mut files = Vec::new();
            let mut between = Vec::new();
            for name in &names {
                files.push(creator.file(own, name, b"some").await);
                between.push(creator.file(other, name, b"some").await);
            }
            creator.fs.sync().await.unwrap();
            let changer = volume.mount_without_loans().await;
            if removes {
                for name in &names[..5] {
                    changer.fs.unlink(own, name.as_bytes()).await.unwrap();
                }
            } else {
                for name in &names {
                    changer.fs.lookup_open(own, name.as_bytes()).await.unwrap();
                }
                for file in &files[..5] {
                    changer.fs.write(*file, 0, "new".into()).await.unwrap();
                }
            }
            let taken = |inos: &[InodeNo]| count_exclusive(&changer, inos);
            assert!(taken(&files[5..]) > 0, "no batch, with removals: {removes}");
            assert_eq!(taken(&between), 0, "with removals: {removes}");
        });
    }
}

#[test]
fn reads_earn_no_exclusive_batch() {
    simulate(|world| async move {
        let mut taken = Vec::new();
        for change in ["create", "unlink", "write"] {
            let (volume, creator, directories) = tree(&world, 50).await;
            let mut others = directories[1..].to_vec();
            for dir in &directories {
                others.extend(files_in(&creator, *dir).await);
            }
            let changer = volume.mount_without_loans().await;
            let top = changer.find(ROOT, "top").await.unwrap().attributes.ino;
            changer.fs.readdir(top, 0, 100, true).await.unwrap();
            let dir = directories[0];
            let mut opened = Vec::new();
            for name in 0..50 {
                opened.push(changer.find(dir, &name.to_string()).await.unwrap().attributes.ino);
            }
            if change == "write" {
                for file in &opened {
                    changer.fs.open(*file, true).await.unwrap();
                }
                for file in &opened {
                    chmod(&creator, *file).await;
                }
                for file in &opened {
                    changer.fs.read(*file, 0, 4).await.unwrap();
                }
            }
            match change {
                "create" => drop(changer.file(dir, "new", b"").await),
                "unlink" => changer.fs.unlink(dir, b"48").await.unwrap(),
                _ => changer.fs.write(opened[48], 0, "new".into()).await.unwrap(),
            }
            others.retain(|ino| *ino != opened[48]);
            taken.push(count_exclusive(&changer, &others));
        }
        assert_eq!(taken, [0, 0, 0]);
    });
}

/// A longer walk also takes the locks between its files, and keeps those.
#[test]
fn few_changes_of_entries_keep_only_the_locks_that_they_used() {
    for removes in [false, true] {
        simulate(|world| async move {
            let (volume, creator, directories) = tree(&world, 10).await;
            let mut all = directories.clone();
            for dir in &directories {
                all.extend(files_in(&creator, *dir).await);
            }
            let changer = volume.mount_without_loans().await;
            let top = changer.find(ROOT, "top").await.unwrap().attributes.ino;
            let changes = 1 + usize::from(removes);
            let mut used = 0;
            for number in (0..100).step_by(9).take(12 / changes) {
                let dir = changer.find(top, &number.to_string()).await.unwrap().attributes.ino;
                let before = count_exclusive(&changer, &all);
                match removes {
                    true => changer.fs.unlink(dir, b"0").await.unwrap(),
                    false => drop(changer.file(dir, "new", b"").await),
                }
                used += changes;
                let taken = count_exclusive(&changer, &all) - before;
                assert!(taken <= changes * 16 * used, "{taken} locks for {used} uses");
            }
            assert!(count_exclusive(&changer, &all) > used, "no batch");
            world.clock.sleep(Duration::from_secs(5)).await;
            let kept = count_exclusive(&changer, &all);
            assert!(kept <= used, "{kept} locks for {used} uses, with removals: {removes}");
        });
    }
}
