//! The repair among other clients, old journals, interruptions and random damage.

use std::{sync::Arc, time::Duration};

use blockstore::{Offset, PAGE};
use fs::{
    Config, Error, Fs, InodeNo,
    check::Finding,
    layout::{
        geometry::{ExtentKind, journal_start},
        inode::FileType,
    },
    repair::Exclusion,
    salvage::replay_all_journals,
};
use lockservice::Locks as _;
use world::testing::{timeout, virtual_time};

use super::fixture::{File, Files, Fixture, TIMEOUT, read_files};
use crate::{
    common::{ME, ROOT, Rng},
    follow::Replica,
};

#[virtual_time]
#[test]
async fn replica_shows_interrupted_repair() {
    for requests in 0.. {
        let fixture = Fixture::new().await;
        // The repair discards this extent before it writes the inodes.
        fixture.set_extent("/dir/b", 0, Some(fixture.extent("/a").await)).await;
        let (start, ino) =
            (|| Replica::start(&fixture.volume, fixture.disk.clone()), fixture.ino("/a"));
        let mut replica = start().await;
        replica.content(ino).await;
        replica.step().await;
        let is_complete = fixture.try_repair(Some(requests)).await.is_ok();
        fixture.volume.disk.reconnect();
        replica.step().await;
        let is_current = replica.content(ino).await == start().await.content(ino).await;
        assert!(is_current, "interrupted after {requests} requests");
        if is_complete {
            break;
        }
    }
}

#[virtual_time]
#[test]
async fn mounts_and_a_repair_exclude_each_other() {
    let fixture = Fixture::new().await;
    let (volume, world) = (&fixture.volume, &fixture.volume.world);
    let (clerk, _) = fixture.session().await;
    for read_only in [false, true] {
        let config = Config { read_only, ..Config::default() };
        let mount = volume.mount_with(config.clone()).await;
        let refused = Exclusion::acquire(world, &*clerk, TIMEOUT).await.err();
        assert!(
            matches!(&refused, Some(Error::Refused(why)) if why.to_string().contains("\"test\""))
        );
        mount.fs.close().await.unwrap();

        let exclusion = Exclusion::acquire(world, &*clerk, TIMEOUT).await.unwrap();
        let late = volume.locks.open("late").await.unwrap();
        let fs = Fs::new(world.clone(), fixture.disk.clone(), late.clone(), config);
        late.attach(Arc::clone(&fs) as _, None);
        if read_only {
            let mut start = Box::pin(fs.start());
            assert!(timeout(Duration::from_millis(200), &mut start).await.is_err());
            exclusion.release().await.unwrap();
            start.await.unwrap();
        } else {
            assert!(
                matches!(fs.start().await, Err(Error::Refused(why)) if why.to_string().contains("repair"))
            );
            exclusion.release().await.unwrap();
            fs.start().await.unwrap();
        }
        fs.close().await.unwrap();
    }
}

#[virtual_time]
#[test]
async fn dead_mount_is_recovered_around_damage() {
    let fixture = Fixture::new().await;
    let mount = fixture.volume.mount().await;
    let new = mount.file(fixture.ino("/dir"), "new", &[9; 100]).await;
    mount.fs.link(fixture.ino("/a"), ROOT, b"a2").await.unwrap();
    mount.fs.fsync(new).await.unwrap();
    mount.fs.sync_metadata().await.unwrap();
    fixture.volume.disk.fence(blockstore::Fence(mount.clerk.session().0));
    fixture.volume.locks.kill(mount.clerk.session()).await.unwrap();
    // The journal changes this inode, so ordinary recovery fails.
    fixture.put(fixture.ino("/a").address(), &[0xaa; 512]).await;
    let (found, mut after) = fixture.repair().await;
    assert!(matches!(found[0], Finding::LogInUse { .. }), "{found:?}");
    assert_eq!(after.remove("/dir/new").unwrap().content, [(9, 100)]);
    assert_eq!(after, fixture.expected(&after, &["/a"], &[]));
}

#[virtual_time]
#[test]
async fn old_journal_cannot_undo_a_repair() {
    let fixture = Fixture::new().await;
    let mount = fixture.volume.mount().await;
    let file = mount.fs.create(ROOT, b"new", 0o644, ME).await.unwrap().attributes.ino;
    mount.fs.sync_metadata().await.unwrap();
    let journal = fixture.disk.read(journal_start(0), 1 << 20).await.unwrap();
    mount.fs.close().await.unwrap();
    fixture.put(file.address(), &[0; 512]).await;
    assert_eq!(fixture.repair().await.1, fixture.before);

    fixture.put(journal_start(0), &journal).await;
    let replayed = replay_all_journals(&fixture.volume.world, &fixture.disk).await.unwrap();
    assert!(replayed.journals[0].records > 0);
    replayed.clear(&fixture.disk).await.unwrap();
    fixture.volume.check().await;
    assert_eq!(read_files(&fixture.volume.mount().await).await, fixture.before);
}

#[virtual_time]
#[test]
async fn later_journals_are_replayed_over_repaired_blocks() {
    let fixture = Fixture::new().await;
    fixture.remove_entry("/a").await;
    fixture.repair().await;
    let mount = fixture.volume.mount().await;
    mount.file(ROOT, "new", b"").await;
    mount.fs.sync_metadata().await.unwrap();
    fixture.volume.disk.fence(blockstore::Fence(mount.clerk.session().0));
    fixture.volume.locks.kill(mount.clerk.session()).await.unwrap();
    assert!(fixture.volume.mount().await.find(ROOT, "new").await.is_some());
}

async fn mixed_damage() -> Fixture {
    let fixture = Fixture::new().await;
    fixture.set_extent("/dir/b", 0, Some(fixture.extent("/a").await)).await;
    let deep = fixture.extent("/dir/sub/deep").await;
    fixture.set_bit(deep.map(), deep.slot(), false).await;
    fixture.put(fixture.extent("/dir/sub").await.address(), &[0xaa; 4096]).await;
    fixture.put(fixture.ino("/sparse").address(), &[0xaa; 512]).await;
    // This file's inode is in another page than those of the two that share an extent.
    let far = format!("/big/{:0200}", 30);
    fixture.set_extent(&far, 0, Some(fixture.extent("/tagged").await)).await;
    fixture.add_entry("/gone", InodeNo(900), FileType::Regular).await;
    fixture
}

#[virtual_time]
#[test]
async fn interrupted_repair_is_repeated_with_the_same_result() {
    // Inode numbers differ between fixtures.
    let contents = |files: Files| -> Files {
        files.into_iter().map(|(path, file)| (path, File { ino: ROOT, ..file })).collect()
    };
    let expected = contents(mixed_damage().await.repair().await.1);
    for requests in 0.. {
        let fixture = mixed_damage().await;
        if fixture.try_repair(Some(requests)).await.is_ok() {
            return assert!(requests > 10);
        }
        fixture.volume.disk.crash(requests);
        let after = fixture.repair().await.1;
        fixture.assert_no_foreign_data(&after).await;
        assert!(contents(after) == expected, "interrupted after {requests} requests");
    }
}

/// The metadata blocks of the fixture, each with its length and the inode that it belongs to.
async fn metadata_blocks(fixture: &Fixture) -> Vec<(Offset, u64, Option<InodeNo>)> {
    let segment = ROOT.segment();
    let mut bitmaps = vec![segment.inode_map(), segment.orphan_map()];
    for kind in [ExtentKind::Metadata, ExtentKind::Data] {
        bitmaps.extend((0..4).map(|class| segment.extent_bitmap(kind, class)));
    }
    let mut blocks: Vec<_> = bitmaps.into_iter().map(|at| (at, PAGE, None)).collect();
    let is_sampled = |path: &&String| !path.starts_with("/big/") || path.ends_with("00");
    for path in fixture.before.keys().filter(is_sampled) {
        let (ino, inode) = (fixture.ino(path), fixture.inode(path).await);
        blocks.push((ino.address(), 512, Some(ino)));
        let extents = inode.extents().map(|(_, extent)| extent).chain(inode.xattr_extents());
        let pages = extents.filter(|extent| extent.kind() == ExtentKind::Metadata);
        blocks.extend(pages.map(|extent| (extent.address(), PAGE, Some(ino))));
    }
    blocks
}

#[virtual_time]
#[test]
async fn random_damage() {
    let runs = std::env::var("PLUMERIA_REPAIR_RUNS").map_or(20, |runs| runs.parse().unwrap());
    for seed in 0..runs {
        let (fixture, mut rng) = (Fixture::new().await, Rng::new(seed));
        let blocks = metadata_blocks(&fixture).await;
        let mut damaged = Vec::new();
        for _ in 0..=rng.below(5) {
            let (at, length, owner) = blocks[rng.below(blocks.len() as u64) as usize];
            damaged.extend(owner);
            let mut bytes = fixture.disk.read(at, length).await.unwrap().to_vec();
            match rng.below(4) {
                0 => bytes.fill(0),
                1 => bytes.fill_with(|| rng.below(256) as u8),
                // A changed inode that still decodes may point to any extent: see `damage`.
                2 if length == PAGE => bytes[24 + rng.below(64) as usize] ^= 1 << rng.below(8),
                2 => bytes[36] ^= 1 << rng.below(3),
                _ => {
                    let in_page = |ino: &InodeNo| ino.address().0 / PAGE == at.0 / PAGE;
                    damaged.extend(fixture.before.values().map(|file| file.ino).filter(in_page));
                    fixture.make_unreadable(at).await;
                    continue;
                }
            }
            fixture.put(at, &bytes).await;
        }
        println!("seed {seed}");
        let (_, after) = fixture.repair().await;
        fixture.assert_no_foreign_data(&after).await;
        for (path, file) in fixture.before.iter().filter(|it| !damaged.contains(&it.1.ino)) {
            let is_damaged_parent = |(parent, directory): (&String, &File)| {
                path.starts_with(&format!("{parent}/")) && damaged.contains(&directory.ino)
            };
            if fixture.before.iter().any(is_damaged_parent) {
                assert!(after.values().any(|found| found == file), "{path} is lost");
            } else {
                assert_eq!(after.get(path), Some(file), "{path}");
            }
        }
    }
}
