//! No kill, stall, power loss or full target harms a finished backup.

use std::{io, path::Path, sync::Arc, time::Duration};

use blockstore::{BLOCK, PAGE};
use parking_lot::Mutex;
use world::{
    World,
    testing::{FakeClock, FaultyDisk, simulate},
};

use super::{Site, TIMEOUT, keep_last, origin, storage::Mode};
use crate::{Error, Meter, Origin, Place, Repository, read_key};

/// Two backups of which a prune removes one and repacks the other, and changes for a third.
async fn site_with_work(world: &World) -> Site {
    let site = Site::new(world, 5).await;
    (0..24).for_each(|block| site.volume.write(block * BLOCK, 2));
    site.create().await.unwrap();
    (0..24).filter(|it| it % 4 != 0).for_each(|it| site.volume.discard(it * BLOCK, BLOCK));
    site.volume.write(1 << 40, 1);
    site.create().await.unwrap();
    site.create().await.unwrap();
    site.volume.write(1 << 41, 40);
    site.volume.write(4 * BLOCK, 1);
    site
}

async fn run(site: &Site, is_prune: bool) -> Result<(), Error> {
    match is_prune {
        true => site.prune(&keep_last(2)).await.map(|it| assert!(it.kept.len() >= 2)),
        false => site.create().await.map(drop),
    }
}

#[test]
fn kill_at_any_request_harms_no_backup() {
    simulate(|world| async move {
        let start = site_with_work(&world).await;
        assert!(start.copy().await.prune(&keep_last(2)).await.unwrap().repacked_bytes > 0);
        let clock = FakeClock::manual(world.clock.now() + Duration::from_secs(15 * 24 * 3600));
        let much_later = World { clock, ..world.clone() };
        for is_prune in [false, true] {
            for requests in 0.. {
                let site = start.copy().await;
                let victim = site.process().await;
                victim.storage.after(requests, Mode::Broken);
                let _ = run(&victim, is_prune).await;
                assert!(site.assert_intact().await.len() >= 2);
                site.storage.expire_locks();
                site.prune(&keep_last(2)).await.unwrap();
                site.volume.change(3);
                site.create().await.unwrap();
                assert_eq!(site.assert_intact().await.len(), 3);
                let late = Site::on(&much_later, site.volume.clone(), site.storage.client()).await;
                late.prune(&keep_last(3)).await.unwrap();
                let left =
                    ["backups", "checkpoints", "pending"].map(|it| site.storage.names(it).len());
                assert_eq!(left, [3, 0, 0]);
                if *victim.storage.mode.borrow() == Mode::Working {
                    break;
                }
            }
        }
    });
}

/// The stalled request takes effect after the other commands have finished.
#[test]
fn command_that_lost_its_lock_harms_no_backup() {
    simulate(|world| async move {
        let (start, mut losses) = (site_with_work(&world).await, 0);
        for is_prune in [false, true] {
            for requests in 0.. {
                let site = start.copy().await;
                let stalled = site.process().await;
                stalled.storage.after(requests, Mode::Stalled);
                let mut work = Box::pin(run(&stalled, is_prune));
                if world.until(world.clock.now() + Duration::from_secs(1), &mut work).await.is_ok()
                {
                    break;
                }
                site.storage.expire_locks();
                site.prune(&keep_last(2)).await.unwrap();
                let last = site.create_with(true, &Meter::default()).await.unwrap().backup.id;
                site.prune(&keep_last(3)).await.unwrap();
                stalled.storage.mode.send_replace(Mode::Working);
                losses += usize::from(matches!(work.await, Err(Error::LockLost)));
                let backups = site.assert_intact().await;
                assert!(backups.len() >= 2 && backups.iter().any(|it| it.id == last));
            }
        }
        assert!(losses > 10, "{losses}");
    });
}

/// A prune that keeps one backup runs during the stall. The stalled request may be the last one.
#[test]
fn stalled_backup_replaces_no_finished_one() {
    simulate(|world| async move {
        let start = site_with_work(&world).await;
        for is_killed in [false, true] {
            for requests in 0.. {
                let site = start.copy().await;
                let stalled = site.process().await;
                stalled.storage.after(requests, Mode::Stalled);
                let mut work = Box::pin(stalled.create());
                if world.until(world.clock.now() + Duration::from_secs(1), &mut work).await.is_ok()
                {
                    break;
                }
                site.storage.expire_locks();
                site.prune(&keep_last(1)).await.unwrap();
                if is_killed {
                    stalled.storage.after(0, Mode::Broken);
                }
                stalled.storage.mode.send_replace(Mode::Working);
                let _ = work.await;
                assert!(!site.assert_intact().await.is_empty(), "{requests}");
                site.storage.expire_locks();
                site.create().await.unwrap();
                site.assert_intact().await;
            }
        }
    });
}

#[test]
fn killed_prune_does_not_stop_the_next_on_a_full_target() {
    simulate(|world| async move {
        let start = site_with_work(&world).await;
        for requests in 0.. {
            let site = start.copy().await;
            let victim = site.process().await;
            victim.storage.after(requests, Mode::Broken);
            if victim.prune(&keep_last(2)).await.is_ok() {
                break;
            }
            site.storage.expire_locks();
            *site.storage.capacity.lock() = Some(0);
            // Repacking may fail, after the removal.
            let _ = site.prune(&keep_last(1)).await;
            assert_eq!(site.assert_intact().await.len(), 1, "{requests}");
        }
    });
}

#[test]
fn interrupted_backup_is_continued_from_a_new_snapshot() {
    for keeps_snapshots in [true, false] {
        simulate(|world| async move {
            let site = Site::new(&world, 6).await;
            (0..8).for_each(|chunk| site.volume.write(chunk << 26, 64));
            site.volume.write(8 << 26, 1024);
            for capacity in [300, 1300] {
                *site.storage.capacity.lock() = Some(capacity * PAGE);
                assert!(site.create().await.unwrap_err().to_string().contains("full"));
                assert_eq!(site.prune(&keep_last(1)).await.unwrap().kept.len(), 0);
                site.volume.write(PAGE, 1);
                site.volume.discard((capacity / 600 + 1) << 26, 1 << 26);
                if !keeps_snapshots {
                    site.volume.delete_snapshots();
                }
            }
            *site.storage.capacity.lock() = None;
            let created = site.create().await.unwrap();
            assert!(created.is_resumed && created.sent_bytes < 600 * PAGE, "{created:?}");
            assert_eq!(site.assert_intact().await.len(), 1);
            assert_eq!(site.storage.names("checkpoints").len(), 0);
        });
    }
}

#[test]
fn prune_makes_space_on_a_full_target() {
    simulate(|world| async move {
        let site = site_with_work(&world).await;
        *site.storage.capacity.lock() = Some(0);
        assert!(matches!(site.create().await, Err(Error::Storage(_))));
        let size = site.storage.size();
        // Repacking fails, after the removal.
        assert!(matches!(site.prune(&keep_last(1)).await, Err(Error::Storage(_))));
        assert!(site.storage.size() < size);
        assert_eq!(site.assert_intact().await.len(), 1);
    });
}

#[test]
fn prune_repacks_in_steps_on_a_nearly_full_target() {
    simulate(|world| async move {
        let site = Site::new(&world, 14).await;
        (0..100).for_each(|block| site.volume.write(block * BLOCK, 2));
        site.create().await.unwrap();
        (0..100).filter(|it| it % 10 > 2).for_each(|it| site.volume.discard(it * BLOCK, BLOCK));
        site.create().await.unwrap();
        *site.storage.capacity.lock() = Some(site.storage.size() + 10 * PAGE);
        assert_eq!(site.prune(&keep_last(1)).await.unwrap().removed.len(), 1);
        assert!(site.storage.size() < 75 * PAGE);
        assert_eq!(site.assert_intact().await.len(), 1);
    });
}

#[test]
fn silent_storage_ends_the_command() {
    simulate(|world| async move {
        let site = site_with_work(&world).await;
        site.storage.after(8, Mode::Stalled);
        assert!(site.create().await.unwrap_err().to_string().contains("does not answer"));
    });
}

#[test]
fn lock_lasts_while_it_is_renewed() {
    simulate(|world| async move {
        let (site, minute) = (Site::new(&world, 7).await, Duration::from_secs(60));
        let other = site.process().await.repository;
        let running = site.repository.begin_backup(origin(), false, Duration::ZERO).await.unwrap();
        assert!(matches!(other.begin_prune(20 * minute).await, Err(Error::Busy(_))));
        assert!(matches!(other.begin_backup(origin(), false, minute).await, Err(Error::Busy(_))));
        let second = Origin::new("second".into(), "two".into(), None);
        other.begin_backup(second, false, Duration::ZERO).await.unwrap().close().await;

        drop(running);
        assert!(matches!(other.begin_prune(8 * minute).await, Err(Error::Busy(_))));
        let prune = other.begin_prune(3 * minute).await.unwrap();
        assert!(matches!(site.create().await, Err(Error::Busy(_))));
        prune.close().await;
        assert_eq!(site.storage.names("locks").len(), 0);
    });
}

#[test]
fn power_loss_at_any_call_harms_no_backup_in_a_directory() {
    for calls in (0..).step_by(3) {
        let is_finished = &Mutex::new(false);
        simulate(|world| async move {
            let disk = FaultyDisk::in_memory();
            let world = World { disk: disk.clone(), ..world };
            let (place, key) = (Place::new("/repository", TIMEOUT), Path::new("/key"));
            let mut site = Site::new(&world, 8).await;
            site.repository = Repository::init(&world, &place, key).await.unwrap().repository;
            (0..8).for_each(|block| site.volume.write(block * BLOCK, 1));
            let mut last = site.create().await.unwrap().backup.id;
            site.volume.discard(0, 7 * BLOCK);
            site.volume.write(1 << 40, 1);

            let left = Arc::new(Mutex::new(calls));
            disk.intercept(move |_| {
                let mut left = left.lock();
                *left = u64::checked_sub(*left, 1).ok_or_else(|| io::Error::other("no power"))?;
                Ok(())
            });
            if let Ok(created) = site.create().await {
                last = created.backup.id;
                *is_finished.lock() = site.prune(&keep_last(1)).await.is_ok();
            }
            world.clock.sleep(Duration::from_secs(1)).await;
            disk.lose_power(|| false);
            disk.intercept(|_| Ok(()));
            let key = read_key(&world, key).unwrap();
            site.repository = Repository::open(&world, &place, key).await.unwrap();
            assert!(site.assert_intact().await.iter().any(|backup| backup.id == last), "{calls}");
        });
        if *is_finished.lock() {
            break;
        }
    }
}
