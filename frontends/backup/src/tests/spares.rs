//! The loss of any one object costs only the pages of data in it, also after an upgrade.

use std::{collections::BTreeSet, time::Duration};

use blockstore::{BLOCK, CHUNK, PAGE};
use world::testing::simulate;

use super::{
    Site,
    damage::flip,
    keep_last,
    storage::Mode,
    volume::{METADATA_CHUNK, is_metadata},
};
use crate::{
    Backup, Error, Meter, PruneRequest, Upgraded,
    error::Result,
    format::{address, block::pages_in, index::Location},
    pack_reader::read_index,
};

impl Site {
    /// Two backups that share frames of data and of metadata.
    async fn fill(&self) {
        for start in [CHUNK, METADATA_CHUNK * CHUNK] {
            self.volume.write(start + 9 * BLOCK, 20);
        }
        self.history(1).await;
        for start in [CHUNK, METADATA_CHUNK * CHUNK] {
            self.volume.write(start + 9 * BLOCK + PAGE, 1);
        }
        self.history(1).await;
    }

    async fn upgrade(&self) -> Result<Upgraded> {
        let session = self.repository.begin_prune(Duration::ZERO).await?;
        let upgraded = crate::upgrade(&session, is_metadata, &Meter::default()).await;
        session.close().await;
        upgraded
    }

    /// The offset of each page of `backup`, and its frame.
    async fn pages_of(&self, backup: &Backup) -> Vec<(u64, Location)> {
        let mut pages = Vec::new();
        for row in self.repository.load(backup.object).await.unwrap().table.chunks {
            let (index, _) =
                read_index(&self.repository, row.number, row.index.unwrap()).await.unwrap();
            for (block, entry) in index.unwrap().0 {
                for frame in entry.frames {
                    let offset = |page| address(row.number, block) + page as u64 * PAGE;
                    pages.extend(pages_in(frame.used).map(|it| (offset(it), frame.location)));
                }
            }
        }
        pages
    }

    /// Removes, shortens and alters each object in turn.
    async fn assert_any_object_can_be_lost(&self) {
        let mut backups = Vec::new();
        for backup in self.assert_intact().await {
            backups.push((self.pages_of(&backup).await, backup));
        }
        let objects = self.storage.objects.lock().clone();
        for (name, bytes) in objects {
            let (length, middle) = (bytes.len(), bytes.len() / 2);
            for (changed, harmed) in [
                (None, 0..length),
                (Some(bytes.slice(..middle)), middle..length),
                (Some(flip(&bytes, middle)), middle..middle + 1),
            ] {
                let is_removed = changed.is_none();
                let site = self.copy().await;
                site.storage.objects.lock().remove(&name);
                site.storage.objects.lock().extend(changed.map(|it| (name.clone(), it)));
                let site = site.process().await;
                assert_eq!(site.repository.list().await.unwrap().backups.len(), backups.len());
                let is_lost = |(offset, at): &&(u64, Location)| {
                    at.pack.to_string() == name
                        && (at.offset as usize) < harmed.end
                        && harmed.start < at.end() as usize
                        && !is_metadata(offset / CHUNK)
                };
                let mut has_lost_data = false;
                for (pages, backup) in &backups {
                    let lost: BTreeSet<u64> = pages.iter().filter(is_lost).map(|it| it.0).collect();
                    site.assert_lacks(backup, &lost).await;
                    has_lost_data |= !lost.is_empty();
                }
                // The rest of a pack may be unused.
                let found = site.verify(true).await.damaged_objects;
                assert!(found == [name.clone()] || (found.is_empty() && !is_removed), "{name}");
                if !has_lost_data && name != "config" {
                    assert_eq!(site.prune(&PruneRequest::default()).await.unwrap().damaged, []);
                    assert!(site.verify(true).await.is_intact(), "{name}");
                    assert_eq!(site.storage.names("damaged").len(), 0, "{name}");
                }
            }
        }
    }
}

#[test]
fn loss_of_any_object_costs_only_its_data() {
    simulate(|world| async move {
        let site = Site::new(&world, 50).await;
        site.fill().await;
        site.assert_any_object_can_be_lost().await;
    });
}

#[test]
fn pages_beside_a_lost_frame_are_used_in_an_old_repository() {
    simulate(|world| async move {
        let site = Site::old(&world, 51).await;
        site.volume.write(CHUNK, 16);
        site.create().await.unwrap();
        site.volume.write(CHUNK + 3 * PAGE, 1);
        let backup = site.create().await.unwrap().backup;
        let pages = site.pages_of(&backup).await;
        let (_, changed) = pages.iter().find(|it| it.0 == CHUNK + 3 * PAGE).unwrap();
        site.storage.objects.lock().remove(&changed.pack.to_string());
        site.assert_lacks(&backup, &[CHUNK + 3 * PAGE].into()).await;
    });
}

#[test]
fn old_repository_stays_as_it_is() {
    simulate(|world| async move {
        let site = Site::old(&world, 52).await;
        let config = site.storage.objects.lock()["config"].clone();
        site.fill().await;
        assert!(site.create().await.unwrap().lacks_spares);
        site.prune(&keep_last(1)).await.unwrap();
        assert_eq!(site.storage.names("spares").len(), 0);
        assert_eq!(site.storage.objects.lock()["config"], config);
    });
}

#[test]
fn upgrade_can_be_killed_at_any_request() {
    simulate(|world| async move {
        let start = Site::old(&world, 53).await;
        start.fill().await;
        for requests in 0.. {
            let victim = start.copy().await;
            victim.storage.after(requests, Mode::Broken);
            let _ = victim.upgrade().await;
            victim.storage.expire_locks();
            let site = victim.process().await;
            assert_eq!(site.assert_intact().await.len(), 2);
            let has_spares = !site.storage.names("spares").is_empty();
            assert!(site.repository.is_upgraded || !has_spares, "{requests}");

            site.upgrade().await.unwrap();
            let site = site.process().await;
            assert_eq!(site.upgrade().await.unwrap().sent_bytes, 0);
            assert!(!site.create().await.unwrap().lacks_spares);
            for backup in site.assert_intact().await {
                let pages = site.pages_of(&backup).await;
                assert!(pages.iter().all(|(at, it)| it.has_spare == is_metadata(at / CHUNK)));
            }
            if *victim.storage.mode.borrow() == Mode::Working {
                site.prune(&keep_last(2)).await.unwrap();
                return site.assert_any_object_can_be_lost().await;
            }
        }
    });
}

#[test]
fn backup_after_an_interrupted_upgrade_has_all_spares() {
    simulate(|world| async move {
        let mut site = Site::old(&world, 54).await;
        site.fill().await;
        site.repository.is_upgraded = true;
        site.repository.write_config().await.unwrap();
        site.volume.write(METADATA_CHUNK * CHUNK + 9 * BLOCK, 1);
        assert!(site.create().await.unwrap().lacks_spares);
        site.prune(&keep_last(1)).await.unwrap();
        site.assert_any_object_can_be_lost().await;
    });
}

#[test]
fn killed_prune_raises_no_alarm() {
    simulate(|world| async move {
        let start = Site::new(&world, 55).await;
        start.fill().await;
        for requests in 0.. {
            let victim = start.copy().await;
            victim.storage.after(requests, Mode::Broken);
            let is_finished = victim.prune(&keep_last(1)).await.is_ok();
            assert!(victim.process().await.verify(false).await.is_intact(), "{requests}");
            if is_finished {
                return assert_eq!(victim.storage.names("removing").len(), 0);
            }
        }
    });
}

#[test]
fn nothing_is_changed_without_the_config() {
    simulate(|world| async move {
        let site = Site::new(&world, 56).await;
        site.history(1).await;
        site.storage.objects.lock().remove("config");
        let site = site.process().await;
        assert!(matches!(site.create().await, Err(Error::Damaged(_))));
        assert!(matches!(site.prune(&keep_last(1)).await, Err(Error::Damaged(_))));
    });
}
