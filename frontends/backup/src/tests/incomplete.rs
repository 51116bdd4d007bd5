//! A volume that has lost pages is backed up without them, and such a backup never passes for whole.

use std::collections::BTreeSet;

use blockstore::{BLOCK, CHUNK, PAGE};
use world::testing::simulate;

use super::{Site, keep_last};

#[test]
fn each_backup_lacks_exactly_what_it_could_not_read() {
    for keeps_snapshots in [true, false] {
        simulate(|world| async move {
            let site = Site::new(&world, 60).await;
            site.volume.write(CHUNK, 40);
            site.volume.write(3 * CHUNK, 1);
            let all = [CHUNK + PAGE, CHUNK + BLOCK - PAGE, CHUNK + BLOCK, 3 * CHUNK];
            // The volume is repaired step by step, without a change.
            for rotten in [&all[..], &all[..], &all[1..], &all[3..], &[]] {
                let rotten = BTreeSet::from_iter(rotten.iter().copied());
                site.volume.set_rotten(&rotten);
                let created = site.create().await.unwrap();
                assert_eq!(created.backup.summary.unreadable_bytes, rotten.len() as u64 * PAGE);
                site.assert_lacks(&created.backup, &rotten).await;
                if !keeps_snapshots {
                    site.volume.delete_snapshots();
                }
            }
            assert!(site.verify(true).await.is_intact());
        });
    }
}

#[test]
fn unused_page_is_missed_only_once_a_file_uses_it() {
    simulate(|world| async move {
        let site = Site::new(&world, 64).await;
        site.volume.write(CHUNK, 4);
        let rotten = BTreeSet::from([CHUNK + PAGE]);
        site.volume.set_rotten(&rotten);
        site.volume.set_rot_unused(true);
        for _ in 0..2 {
            let backup = site.create().await.unwrap().backup;
            assert_eq!(site.restore(&backup).await.unwrap().len(), 3);
            assert!(site.verify(true).await.is_intact());
        }
        site.volume.set_rot_unused(false);
        site.assert_lacks(&site.create().await.unwrap().backup, &rotten).await;
    });
}

#[test]
fn continued_backup_remembers_what_its_checkpoint_lacks() {
    for is_repaired in [false, true] {
        simulate(|world| async move {
            let site = Site::new(&world, 61).await;
            (1..9).for_each(|chunk| site.volume.write(chunk * CHUNK, 64));
            let mut rotten = BTreeSet::from([CHUNK + PAGE]);
            site.volume.set_rotten(&rotten);
            *site.storage.capacity.lock() = Some(300 * PAGE);
            site.create().await.unwrap_err();
            *site.storage.capacity.lock() = None;
            rotten.retain(|_| !is_repaired);
            site.volume.set_rotten(&rotten);
            let created = site.create().await.unwrap();
            assert!(created.is_resumed);
            site.assert_lacks(&created.backup, &rotten).await;
        });
    }
}

#[test]
fn incomplete_backup_displaces_only_its_like() {
    simulate(|world| async move {
        let site = Site::new(&world, 62).await;
        let mut ids = Vec::new();
        for is_rotten in [false, false, true, true, true] {
            site.volume.write(CHUNK, 2);
            site.volume.set_rotten(&is_rotten.then_some(CHUNK).into_iter().collect());
            ids.push(site.create().await.unwrap().backup.id);
        }
        let pruned = site.prune(&keep_last(2)).await.unwrap();
        assert_eq!((pruned.removed, pruned.damaged), (vec![ids[2]], vec![]));
        site.volume.set_rotten(&BTreeSet::new());
        site.history(2).await;
        site.prune(&keep_last(2)).await.unwrap();
        assert_eq!(site.assert_intact().await.len(), 2);
    });
}

#[test]
fn old_repository_takes_no_incomplete_backup() {
    simulate(|world| async move {
        let site = Site::old(&world, 63).await;
        site.volume.write(CHUNK, 2);
        site.volume.set_rotten(&[CHUNK].into());
        site.create().await.unwrap_err();
        assert_eq!(site.storage.names("backups").len(), 0);
    });
}
