//! A directory whose files become unreadable, whose disk fills, and whose disk is unmounted.

use std::{io, path::Path, sync::Arc};

use blockstore::{BLOCK, CHUNK};
use parking_lot::Mutex;
use rustix::io::Errno;
use world::{
    World,
    testing::{FaultyDisk, Operation, simulate},
};

use super::{Site, TIMEOUT, keep_last};
use crate::{Error, Meter, Place, Repository, format::names::PACKS, read_key};

async fn site_in_directory(world: World) -> (Site, Arc<FaultyDisk>) {
    let disk = FaultyDisk::in_memory();
    let world = World { disk: disk.clone(), ..world };
    let mut site = Site::new(&world, 40).await;
    let (place, key) = (Place::new("/repository", TIMEOUT), Path::new("/key"));
    site.repository = Repository::init(&world, &place, key).await.unwrap().repository;
    (site, disk)
}

/// Makes the reads of the files whose paths contain `text` fail.
fn spoil(disk: &FaultyDisk, text: String) {
    disk.intercept(move |call| {
        let is_bad =
            call.operation == Operation::Read && call.path.to_str().unwrap().contains(&text);
        if is_bad { Err(Errno::IO.into()) } else { Ok(()) }
    });
}

#[test]
fn unreadable_file_is_damage_only_to_what_needs_it() {
    simulate(|world| async move {
        let (site, disk) = site_in_directory(world).await;
        site.volume.write(0, 48);
        let old = site.create().await.unwrap().backup;
        let new = site.create().await.unwrap().backup;
        spoil(&disk, old.object.name.to_string());
        assert_eq!(site.repository.list().await.unwrap().unreadable, [old.id]);
        assert!(site.is_whole(&new).await);

        let packs = site.repository.store.list(PACKS).await.unwrap();
        let pack = packs.into_iter().find(|pack| pack.size > BLOCK).unwrap().name;
        spoil(&disk, pack.clone());
        let verified = site.verify(true).await;
        assert_eq!(
            (verified.damaged_objects, verified.backups[0].damage.bytes),
            (vec![pack], BLOCK)
        );
        site.create().await.unwrap();
        assert_eq!(site.assert_intact().await.len(), 3);
    });
}

#[test]
fn failed_or_unmounted_disk_is_no_damage() {
    simulate(|world| async move {
        let (site, disk) = site_in_directory(world).await;
        site.history(2).await;
        spoil(&disk, "/repository".to_owned());
        let verified = site.repository.verify(None, true, &Meter::default()).await;
        assert!(matches!(verified, Err(Error::Storage(_))), "{verified:?}");

        disk.intercept(|_| Ok(()));
        let disk = &site.world.disk;
        disk.rename(Path::new("/repository/config"), Path::new("/config")).unwrap();
        assert!(site.create().await.unwrap_err().to_string().contains("is gone"));
        assert_eq!(disk.list(Path::new("/repository/locks")).unwrap().len(), 0);
    });
}

#[test]
fn checkpoint_that_cannot_grow_on_a_full_disk_is_given_up() {
    simulate(|world| async move {
        let (site, disk) = site_in_directory(world).await;
        site.history(1).await;
        (8..16).for_each(|chunk| site.volume.write(chunk * CHUNK, 64));
        let packs_left = Arc::new(Mutex::new(12_u32));
        disk.intercept(move |call| {
            if call.operation == Operation::Write && call.path.starts_with("/repository/packs") {
                let mut left = packs_left.lock();
                *left = left.checked_sub(1).ok_or(io::ErrorKind::StorageFull)?;
            }
            Ok(())
        });
        for checkpoints in [1, 0] {
            site.create().await.unwrap_err();
            assert_eq!(site.repository.store.list("checkpoints").await.unwrap().len(), checkpoints);
        }
        assert!(site.prune(&keep_last(1)).await.unwrap().freed_bytes > 4 * BLOCK);
        assert_eq!(site.assert_intact().await.len(), 1);
    });
}

#[test]
fn repository_keeps_its_id_when_its_config_is_written_again() {
    simulate(|world| async move {
        let (site, _) = site_in_directory(world).await;
        site.history(1).await;
        let (world, place, key) =
            (&site.world, Place::new("/repository", TIMEOUT), Path::new("/key"));
        world.disk.remove(Path::new("/repository/config")).unwrap();
        Repository::init(world, &place, key).await.unwrap();
        let opened = Repository::open(world, &place, read_key(world, key).unwrap()).await.unwrap();
        assert_eq!(opened.id(), site.repository.id());
    });
}

#[test]
fn repository_with_an_unreadable_config_can_be_read() {
    simulate(|world| async move {
        let (mut site, disk) = site_in_directory(world).await;
        site.volume.write(0, 48);
        let backup = site.create().await.unwrap().backup;
        spoil(&disk, "/repository/config".to_owned());
        let key = read_key(&site.world, Path::new("/key")).unwrap();
        let place = Place::new("/repository", TIMEOUT);
        site.repository = Repository::open(&site.world, &place, key).await.unwrap();
        assert!(site.is_whole(&backup).await);
    });
}
