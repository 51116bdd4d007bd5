//! A backup that succeeds is whole, whatever the repository has lost, and repairs the earlier ones.

use blockstore::{BLOCK, CHUNK, PAGE};
use world::{World, testing::simulate};

use super::{Site, damage::flip, keep_last, storage::Mode};
use crate::Meter;

/// Two backups, and changes for a third.
async fn site_with_changes(world: &World) -> Site {
    let site = Site::new(world, 20).await;
    site.volume.write(3 * CHUNK, 48);
    site.history(2).await;
    site.volume.change(6);
    site
}

#[test]
fn any_lost_pack_is_sent_again() {
    simulate(|world| async move {
        let start = site_with_changes(&world).await;
        let previous = start.assert_intact().await.remove(1);
        for name in start.storage.names("packs") {
            let bytes = start.storage.objects.lock()[&name].clone();
            let altered = Some(flip(&bytes, bytes.len() / 2));
            for (changed, needs_check) in
                [(None, false), (Some(bytes.slice(1..)), false), (altered, true)]
            {
                for has_snapshots in [true, false] {
                    let site = start.copy().await;
                    site.storage.objects.lock().remove(&name);
                    site.storage
                        .objects
                        .lock()
                        .extend(changed.clone().map(|it| (name.clone(), it)));
                    if !has_snapshots {
                        site.volume.delete_snapshots();
                    }
                    // A pack that is too short is not read, and the next backup may not need it.
                    let is_checked = needs_check || changed.is_some();
                    if is_checked {
                        assert!(!site.verify(true).await.is_intact());
                    }
                    let created = site.create().await.unwrap();
                    assert!(site.is_whole(&created.backup).await, "{name}");
                    assert!(
                        !(has_snapshots && is_checked) || site.is_whole(&previous).await,
                        "{name}"
                    );
                    site.prune(&keep_last(1)).await.unwrap();
                    assert!(site.verify(true).await.is_intact());
                    assert_eq!(site.storage.names("damaged").len(), 0);
                }
            }
        }
    });
}

#[test]
fn all_earlier_backups_get_the_blocks_back() {
    for (is_full, has_snapshots) in [(false, true), (false, false), (true, false)] {
        simulate(|world| async move {
            let site = Site::new(&world, 21).await;
            site.volume.write(0, 48);
            site.create().await.unwrap();
            let mut large = site.storage.objects.lock().clone();
            large.retain(|_, bytes| bytes.len() as u64 > BLOCK);
            for block in 3..6 {
                site.volume.write(block * BLOCK, 1);
                site.create().await.unwrap();
            }
            site.storage
                .objects
                .lock()
                .extend(large.pop_first().map(|(name, it)| (name, flip(&it, 9))));
            assert!(site.verify(true).await.backups.iter().all(|it| it.damage.bytes == BLOCK));
            // The damage is known now.
            assert!(!site.verify(false).await.is_intact());
            if !has_snapshots {
                site.volume.delete_snapshots();
            }
            let created = site.create_with(is_full, &Meter::default()).await.unwrap();
            assert_eq!(created.repaired.len(), 4);
            assert!(is_full || created.sent_bytes < BLOCK + 4 * PAGE, "{created:?}");
            assert_eq!(site.assert_intact().await.len(), 5);
            site.prune(&keep_last(5)).await.unwrap();
            assert_eq!(
                (site.storage.names("backups").len(), site.assert_intact().await.len()),
                (5, 5)
            );
        });
    }
}

#[test]
fn repair_that_cannot_read_its_snapshot_is_tried_again() {
    simulate(|world| async move {
        let site = Site::new(&world, 24).await;
        site.volume.write(0, 48);
        let first = site.create().await.unwrap().backup;
        for bytes in site.storage.objects.lock().values_mut().filter(|it| it.len() as u64 > BLOCK) {
            *bytes = flip(bytes, 9);
        }
        assert!(!site.verify(true).await.is_intact());
        site.volume.write(0, 48);
        site.volume.set_readable(false);
        assert!(site.create().await.unwrap().is_repair_unfinished);
        site.volume.set_readable(true);
        assert!(!site.create().await.unwrap().is_repair_unfinished);
        assert!(site.is_whole(&first).await);
    });
}

#[test]
fn resumed_backup_does_not_rely_on_lost_packs() {
    for is_full in [false, true] {
        simulate(|world| async move {
            let (site, meter) = (Site::new(&world, 22).await, Meter::default());
            (0..8).for_each(|chunk| site.volume.write(chunk * CHUNK, 64));
            *site.storage.capacity.lock() = Some(300 * PAGE);
            site.create_with(is_full, &meter).await.unwrap_err();
            *site.storage.capacity.lock() = None;
            site.storage
                .objects
                .lock()
                .retain(|name, it| !name.starts_with("packs") || it.len() < 4096);
            assert!(site.create_with(is_full, &meter).await.unwrap().is_resumed);
            assert_eq!(site.assert_intact().await.len(), 1);
        });
    }
}

#[test]
fn lost_write_fails_a_command_or_does_no_harm() {
    simulate(|world| async move {
        let start = site_with_changes(&world).await;
        start.volume.discard(3 * CHUNK + PAGE, 40 * PAGE);
        for requests in 0.. {
            let site = start.copy().await;
            site.storage.after(requests, Mode::LosesWrite);
            if let Ok(created) = site.create().await {
                assert!(site.is_whole(&created.backup).await, "{requests}");
            }
            let _ = site.prune(&keep_last(1)).await;
            let has_ended = *site.storage.requests.lock() <= requests;
            assert!(!site.assert_intact().await.is_empty(), "{requests}");
            if has_ended {
                break;
            }
        }
    });
}

#[test]
fn kill_during_a_repair_harms_no_backup() {
    simulate(|world| async move {
        let start = site_with_changes(&world).await;
        let previous = start.assert_intact().await.remove(1);
        start
            .storage
            .objects
            .lock()
            .retain(|name, it| !name.starts_with("packs") || it.len() < 4096);
        for requests in 0.. {
            let site = start.copy().await;
            let victim = site.process().await;
            victim.storage.after(requests, Mode::Broken);
            let created = victim.create().await;
            if *victim.storage.mode.borrow() == Mode::Working {
                assert!(created.is_ok() && site.is_whole(&previous).await);
                break;
            }
            site.storage.expire_locks();
            site.prune(&keep_last(2)).await.unwrap();
            let last = site.create().await.unwrap().backup;
            assert!(site.is_whole(&last).await, "{requests}");
        }
    });
}

#[test]
fn packs_are_checked_without_a_request_for_each() {
    simulate(|world| async move {
        let mut counts = Vec::new();
        for chunks in [2, 30] {
            let site = Site::new(&world, 23).await;
            (0..chunks).for_each(|chunk| site.volume.write(chunk * CHUNK, 1));
            site.volume.write(0, chunks * 16);
            site.create_with(false, &Meter::default()).await.unwrap();
            site.volume.write(0, 1);
            let (packs, before) =
                (site.storage.names("packs").len(), *site.storage.requests.lock());
            site.create().await.unwrap();
            counts.push((packs, *site.storage.requests.lock() - before));
        }
        let [(few_packs, few), (many_packs, many)] = counts[..] else { panic!() };
        assert!(many_packs >= few_packs + 28 && many <= few + 2, "{counts:?}");
    });
}
