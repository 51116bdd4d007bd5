//! Damage is found and never read as data, and a wrong key is no damage.

use std::time::Duration;

use blockstore::BLOCK;
use bytes::Bytes;
use world::{
    World,
    testing::{FakeClock, simulate},
};

use super::{KEY, Site, keep_last, open};
use crate::{
    Error, Meter, PruneRequest,
    format::{config::with_checksum, names::Instance},
};

pub(super) fn flip(bytes: &Bytes, at: usize) -> Bytes {
    let mut bytes = bytes.to_vec();
    bytes[at] ^= 1;
    bytes.into()
}

#[test]
fn verify_names_exactly_the_backups_that_cannot_be_restored() {
    simulate(|world| async move {
        let start = Site::old(&world, 9).await;
        start.history(2).await;
        let backups = start.assert_intact().await;
        let objects = start.storage.objects.lock().clone();
        for (name, bytes) in objects.iter().filter(|(name, _)| *name != "config") {
            let (last, is_pack) = (bytes.len() - 1, name.starts_with("packs"));
            let flipped = [0, last / 2, last].map(|at| (Some(flip(bytes, at)), true));
            let lost = [(Some(bytes.slice(..last)), false), (None, false)];
            for (changed, needs_data) in flipped.into_iter().chain(lost) {
                if changed.is_none() && !is_pack {
                    continue;
                }
                let site = start.copy().await;
                site.storage.objects.lock().remove(name);
                site.storage.objects.lock().extend(changed.map(|it| (name.clone(), it)));
                let verified = site.verify(needs_data).await;
                assert!(!verified.is_intact(), "{name}");
                assert_eq!(verified.damaged_objects, Vec::from_iter(is_pack.then(|| name.clone())));
                for backup in &backups {
                    let checked = verified.backups.iter().find(|it| it.backup.id == backup.id);
                    let is_intact = checked.is_some_and(|it| it.damage.bytes == 0);
                    match site.restore(backup).await {
                        Ok(pages) => {
                            assert!(pages == *site.volume.content_of(&backup.summary.snapshot));
                            assert!(is_intact);
                        }
                        Err(error) => assert!(matches!(error, Error::Damaged(_)) && !is_intact),
                    }
                }
            }
        }
    });
}

#[test]
fn objects_cannot_stand_in_for_each_other() {
    simulate(|world| async move {
        let site = Site::new(&world, 10).await;
        site.volume.write(0, 32);
        site.create().await.unwrap();
        let mut full = site.storage.objects.lock().clone();
        full.retain(|_, bytes| bytes.len() as u64 > BLOCK);
        let swapped = full.keys().cloned().zip(full.values().rev().cloned());
        site.storage.objects.lock().extend(swapped);
        let verified = site.verify(true).await;
        assert_eq!(verified.backups[0].damage.ranges, std::slice::from_ref(&(0..2 * BLOCK)));
    });
}

#[test]
fn restore_that_accepts_loss_keeps_all_intact_blocks() {
    simulate(|world| async move {
        let site = Site::new(&world, 13).await;
        site.volume.write(0, 48);
        let backup = site.create().await.unwrap().backup;
        let mut packs = site.storage.objects.lock().clone();
        packs.retain(|_, bytes| bytes.len() as u64 > BLOCK);
        site.storage.objects.lock().remove(packs.keys().next().unwrap());
        let (pages, lost) = site.restore_with_losses(&backup).await;
        assert_eq!((lost.bytes, &lost), (BLOCK, &site.verify(false).await.backups[0].damage));
        let mut expected = (*site.volume.content_of(&backup.summary.snapshot)).clone();
        expected.retain(|at, _| !lost.ranges[0].contains(at));
        assert!(pages == expected);
    });
}

#[test]
fn prune_keeps_the_whole_backup_before_a_damaged_one() {
    simulate(|world| async move {
        let site = Site::new(&world, 15).await;
        site.history(2).await;
        let (whole, old_packs) =
            (site.assert_intact().await.remove(1), site.storage.names("packs"));
        site.volume.write(1 << 30, 16);
        let last = site.create().await.unwrap().backup;
        let is_new =
            |name: &String, it: &Bytes| !old_packs.contains(name) && it.len() as u64 > BLOCK;
        let mut objects = site.storage.objects.lock().clone().into_iter();
        let (name, bytes) = objects.find(|(name, bytes)| is_new(name, bytes)).unwrap();
        site.storage.objects.lock().insert(name.clone(), bytes.slice(..10));

        let pruned = site.prune(&keep_last(1)).await.unwrap();
        assert_eq!((pruned.removed.len(), pruned.damaged), (1, vec![last.id]));
        assert!(site.is_whole(&whole).await);
        assert!(site.storage.objects.lock().insert(name, bytes).is_some());
        assert_eq!(site.assert_intact().await.len(), 2);
    });
}

#[test]
fn damaged_backups_stay_until_a_whole_one_replaces_them() {
    simulate(|world| async move {
        let site = Site::new(&world, 19).await;
        site.volume.write(1 << 30, 16);
        site.create().await.unwrap();
        let mut shared = site.storage.objects.lock().clone();
        shared.retain(|_, bytes| bytes.len() as u64 > BLOCK);
        site.history(2).await;
        site.storage.objects.lock().retain(|name, _| !shared.contains_key(name));
        assert_eq!(site.prune(&keep_last(1)).await.unwrap().damaged.len(), 3);
        site.volume.discard(1 << 30, BLOCK);
        site.create().await.unwrap();
        assert_eq!(site.prune(&keep_last(1)).await.unwrap().removed.len(), 3);
    });
}

#[test]
fn data_without_manifests_is_damage_and_stays() {
    simulate(|world| async move {
        let site = Site::new(&world, 16).await;
        site.history(2).await;
        site.storage.objects.lock().retain(|name, _| !name.contains("backups"));
        assert!(!site.verify(true).await.is_intact());
        assert_eq!(site.prune(&PruneRequest::default()).await.unwrap().freed_bytes, 0);
        site.prune(&PruneRequest { removes_unfinished: true, ..Default::default() }).await.unwrap();
        assert_eq!(site.storage.names(""), ["config"]);
    });
}

#[test]
fn turns_read_every_pack_once_in_each_period() {
    simulate(|world| async move {
        let (site, day) = (Site::new(&world, 17).await, Duration::from_secs(24 * 3600));
        site.volume.write(0, 64 * 16);
        site.create().await.unwrap();
        let (all, meter) = (site.verify(true).await.read_bytes, Meter::default());
        let mut shares = Vec::new();
        // The timer misses two days.
        for days in [0, 1, 4, 5, 6, 7] {
            let clock = FakeClock::manual(world.clock.now() + day * days);
            let later = World { clock, ..world.clone() };
            let repository = open(&later, &site.storage, KEY).await.unwrap();
            shares.push(repository.verify_in_turns(day * 8, &meter).await.unwrap().read_bytes);
        }
        assert_eq!(shares.iter().sum::<u64>(), all);
        assert!(shares.iter().all(|share| *share < all * 2 / 3), "{shares:?}");
        assert_eq!(site.storage.names("checks").len(), 1);
    });
}

#[test]
fn turn_wraps_from_the_last_packs_to_the_first() {
    simulate(|world| async move {
        let (site, day) = (Site::new(&world, 17).await, Duration::from_secs(24 * 3600));
        site.volume.write(0, 64 * 16);
        site.create().await.unwrap();
        let (meter, mut read_bytes) = (Meter::default(), 0);
        // The first turn counts as one day, so the third spans the end of the first period.
        for days in [0, 4, 10, 15] {
            let clock = FakeClock::manual(world.clock.now() + day * days);
            let later = World { clock, ..world.clone() };
            let repository = open(&later, &site.storage, KEY).await.unwrap();
            read_bytes += repository.verify_in_turns(day * 8, &meter).await.unwrap().read_bytes;
        }
        assert_eq!(read_bytes, 2 * site.verify(true).await.read_bytes);
    });
}

#[test]
fn unreadable_backup_blocks_the_choice_only_if_it_may_be_the_newest() {
    simulate(|world| async move {
        let start = Site::new(&world, 18).await;
        start.history(2).await;
        for (backup, is_last) in start.assert_intact().await.iter().zip([false, true]) {
            let site = start.copy().await;
            for instance in Instance::all(true) {
                site.storage.objects.lock().insert(instance.name(backup.object.name), Bytes::new());
            }
            let listing = site.repository.list().await.unwrap();
            let doubt = |volume| listing.unreadable_that_may_be_newest(Some(volume));
            assert_eq!(doubt(&backup.summary.volume.name), is_last.then_some(backup.id));
            assert_eq!(doubt("another volume"), Some(backup.id));
        }
    });
}

#[test]
fn unreadable_manifest_or_index_holds_only_what_is_not_later() {
    simulate(|world| async move {
        for folder in ["backups", "packs"] {
            let site = Site::old(&world, 11).await;
            site.volume.write(1 << 30, 16);
            let first = site.create().await.unwrap().backup;
            let mut objects = site.storage.objects.lock().clone();
            let of_folder = objects.iter().filter(|(name, _)| name.starts_with(folder));
            let (name, bytes) = of_folder.min_by_key(|(_, bytes)| bytes.len()).unwrap();
            let (name, bytes) = (name.clone(), bytes.clone());
            let replace_data = async || {
                site.volume.write(1 << 30, 16);
                site.create_with(true, &Meter::default()).await.unwrap().backup.id
            };
            let (earlier, _) = (replace_data().await, replace_data().await);
            // Otherwise the next backup would repair the first.
            site.volume.delete_snapshots();
            site.storage.objects.lock().insert(name.clone(), flip(&bytes, 8));
            // The backup's data is missing too at first, as while a copy is put back.
            objects.retain(|other, it| *other != name && it.len() as u64 > BLOCK);
            site.storage.objects.lock().retain(|name, _| !objects.contains_key(name));
            let prune =
                async |remove| site.prune(&PruneRequest { remove, ..keep_last(9) }).await.unwrap();
            assert_eq!(prune(vec![]).await.damaged, [first.id]);
            site.storage.objects.lock().extend(objects);
            assert_eq!(prune(vec![earlier]).await.freed_bytes, 0);

            let later = [replace_data().await, replace_data().await, replace_data().await];
            let list = site
                .storage
                .names("held")
                .into_iter()
                .find(|it| it.ends_with(&later[0].to_string()));
            site.storage.objects.lock().insert(list.unwrap(), Bytes::from_static(&[0; 32]));
            assert_eq!(prune(vec![later[0]]).await.freed_bytes, 0);
            if folder == "backups" {
                let copy = site.copy().await.prune(&keep_last(1)).await.unwrap();
                assert_eq!(copy.removed, [later[1]], "a backup whose data must stay is kept");
            }
            assert!(prune(vec![later[1]]).await.freed_bytes > 0);

            let removed = site.copy().await;
            removed.prune(&PruneRequest { remove: vec![first.id], ..keep_last(9) }).await.unwrap();
            site.storage.objects.lock().insert(name, bytes);
            assert!(prune(vec![]).await.freed_bytes > 0);
            for (site, count) in [(&removed, 2), (&site, 3)] {
                assert_eq!(site.assert_intact().await.len(), count);
                assert!(site.storage.names("held").is_empty());
            }
        }
    });
}

#[test]
fn wrong_key_later_version_and_damage_are_distinguished() {
    simulate(|world| async move {
        let storage = Site::new(&world, 12).await.storage;
        assert!(matches!(open(&world, &storage, b"other").await, Err(Error::WrongKey(_))));
        let config = storage.objects.lock()["config"].clone();
        for at in 0..config.len() {
            storage.objects.lock().insert("config".into(), flip(&config, at));
            assert!(matches!(open(&world, &storage, KEY).await, Err(Error::Damaged(_))), "{at}");
        }
        let later = with_checksum("plumeria backup repository\nversion 3\n");
        storage.objects.lock().insert("config".into(), later.into());
        let refusal = open(&world, &storage, KEY).await.err().unwrap().to_string();
        assert!(refusal.contains("upgrade"), "{refusal}");
    });
}

#[test]
fn prune_takes_no_rotten_revision_for_a_whole_one() {
    simulate(|world| async move {
        let site = Site::new(&world, 12).await;
        site.volume.write(1 << 30, 16);
        let first = site.create().await.unwrap().backup.id;
        let old = site.storage.objects.lock().clone();
        let (name, bytes) = old.iter().max_by_key(|(_, bytes)| bytes.len()).unwrap();
        site.storage.objects.lock().insert(name.clone(), flip(bytes, 8));
        let verify = async || site.repository.verify(None, true, &Meter::default()).await.unwrap();
        assert!(!verify().await.is_intact());
        assert_eq!(site.create().await.unwrap().repaired, [first]);
        assert!(verify().await.is_intact());

        // The repaired revision loses its packs. The earlier one has all of its own.
        let is_new_pack = |name: &String| name.starts_with("packs") && !old.contains_key(name);
        site.storage.objects.lock().retain(|name, _| !is_new_pack(name));
        assert!(site.prune(&keep_last(9)).await.unwrap().damaged.contains(&first));
    });
}
