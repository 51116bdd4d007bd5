//! Backups equal their snapshots, and move only what has changed.

use std::{num::NonZeroU64, sync::Arc, time::Duration};

use blockstore::{BLOCK, CHUNK, PAGE};
use world::testing::simulate;

use super::{Counted, Site, assert_disk_equals, keep_last, volume};
use crate::{Backup, Meter, PruneRequest, TargetState};

#[test]
fn random_histories_are_restored_exactly() {
    for seed in 0..6 {
        simulate(|world| async move {
            let (site, standby) =
                (Site::new(&world, seed).await, Arc::new(volume::Disk::default()));
            let mut previous: Option<Backup> = None;
            for _ in 0..12 {
                site.volume.change(10);
                if site.volume.random(5) == 0 {
                    site.volume.delete_snapshots();
                }
                let is_full = site.volume.random(10) == 0;
                let backup = site.create_with(is_full, &Meter::default()).await.unwrap().backup;
                let expected = site.volume.content_of(&backup.summary.snapshot);
                assert_eq!(backup.summary.size_bytes, expected.len() as u64 * PAGE);
                let disk = site.repository.open_disk(&backup).await.unwrap();

                let state =
                    TargetState { base: previous.replace(backup.clone()), ..Default::default() };
                let meter = Meter::default();
                site.repository.restore(&backup, state, standby.clone(), &meter).await.unwrap();
                assert!(*standby.pages.lock() == *expected, "seed {seed}");

                site.prune(&keep_last(1 + site.volume.random(4) as u32)).await.unwrap();
                // Opened before the prune, which may have moved its frames.
                assert_disk_equals(&*disk, &expected).await;
            }
            site.assert_intact().await;
            assert!(
                site.repository.verify(None, true, &Meter::default()).await.unwrap().is_intact()
            );
            assert_eq!(
                site.storage.names("locks").len() + site.storage.names("checkpoints").len(),
                0
            );
        });
    }
}

#[test]
fn only_changed_pages_are_sent_and_restored() {
    simulate(|world| async move {
        let (site, standby) = (Site::new(&world, 1).await, Arc::new(volume::Disk::default()));
        site.volume.write(0, 64 * 16);
        let first = site.create().await.unwrap();
        assert!(!first.is_incremental && first.sent_bytes > 64 * BLOCK);
        *standby.pages.lock() = site.restore(&first.backup).await.unwrap();

        (0..10).for_each(|block| site.volume.write(2 * block * BLOCK + PAGE, 1));
        site.volume.discard(BLOCK, PAGE);
        let second = site.create().await.unwrap();
        assert!(second.is_incremental);
        assert_eq!(second.read_bytes, 11 * BLOCK);
        assert!(second.sent_bytes < 12 * PAGE, "{second:?}");

        let progress = Arc::new(Counted::default());
        let (meter, base) = (Meter::new(progress.clone(), None), Some(first.backup));
        let state = TargetState { base, ..Default::default() };
        let restored =
            site.repository.restore(&second.backup, state, standby, &meter).await.unwrap();
        assert_eq!((restored.written_bytes, restored.discarded_bytes), (10 * PAGE, PAGE));
        assert_eq!(*progress.0.lock(), (10 * PAGE, 10 * PAGE));

        site.volume.delete_snapshots();
        let third = site.create().await.unwrap();
        assert!(!third.is_incremental && third.read_bytes == 64 * BLOCK && third.sent_bytes < PAGE);
        site.assert_intact().await;
    });
}

#[test]
fn restore_replaces_foreign_content_and_continues_after_a_failure() {
    simulate(|world| async move {
        let site = Site::new(&world, 2).await;
        site.history(3).await;
        let backups = site.assert_intact().await;
        let (base, backup) = (&backups[0], &backups[2]);
        site.volume.change(30);
        let foreign = site.volume.content_of(&site.volume.snapshot(0));
        for writes in 0.. {
            let target = Arc::new(volume::Disk::default());
            *target.pages.lock() = (*foreign).clone();
            *target.writes_left.lock() = Some(writes);
            let restore = async || {
                let old = site.volume.content_of(&base.summary.snapshot);
                let blocks = volume::differing_blocks(&old, &target.pages.lock());
                let state = TargetState {
                    base: Some(base.clone()),
                    differences: blocks.into_iter().map(|start| start..start + BLOCK).collect(),
                    resume_at: *target.saved.lock(),
                    accepts_loss: false,
                };
                site.repository.restore(backup, state, target.clone(), &Meter::default()).await
            };
            let is_finished = restore().await.is_ok();
            // Lets the cancelled tasks end.
            world.clock.sleep(Duration::from_secs(1)).await;
            *target.writes_left.lock() = None;
            restore().await.unwrap();
            assert!(*target.pages.lock() == *site.volume.content_of(&backup.summary.snapshot));
            if is_finished {
                assert!(*target.saved.lock() > 0);
                break;
            }
        }
    });
}

#[test]
fn prune_frees_what_no_backup_uses() {
    simulate(|world| async move {
        let site = Site::new(&world, 3).await;
        // A pack has several of these blocks.
        (0..100).for_each(|block| site.volume.write(block * BLOCK, 2));
        site.create().await.unwrap();
        (0..100).filter(|it| it % 10 != 0).for_each(|it| site.volume.discard(it * BLOCK, BLOCK));
        site.create().await.unwrap();

        let before = site.storage.objects.lock().clone();
        let planned = site.prune(&PruneRequest { is_dry_run: true, ..keep_last(1) }).await.unwrap();
        assert!(*site.storage.objects.lock() == before);
        let pruned = site.prune(&keep_last(1)).await.unwrap();
        assert_eq!((&pruned.removed, pruned.kept.len()), (&planned.removed, 1));
        assert!(
            pruned.repacked_bytes >= 18 * PAGE && pruned.freed_bytes > 170 * PAGE,
            "{pruned:?}"
        );
        assert!(planned.freed_bytes.abs_diff(pruned.freed_bytes) < PAGE);
        assert!(site.storage.size() < 25 * PAGE);
        let last = site.assert_intact().await.remove(0).id;

        site.prune(&PruneRequest { remove: vec![last], ..Default::default() }).await.unwrap();
        assert_eq!(site.storage.names(""), ["config"]);
    });
}

#[test]
fn rate_is_limited_in_both_directions() {
    simulate(|world| async move {
        let site = Site::new(&world, 4).await;
        site.volume.write(CHUNK, 200);
        let meter = || Meter::new(Arc::new(()), NonZeroU64::new(10 * PAGE));
        let start = world.clock.now();
        let backup = site.create_with(false, &meter()).await.unwrap().backup;
        assert_eq!(world.clock.now().since(start).as_secs(), 20);
        let target = Arc::new(volume::Disk::default());
        site.repository.restore(&backup, TargetState::default(), target, &meter()).await.unwrap();
        assert_eq!(world.clock.now().since(start).as_secs(), 40);
    });
}
