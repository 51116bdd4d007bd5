//! What the operator of the drill runs, and the checks of the results. Any command may fail.

use std::{future::pending, time::Duration};

use backup::{Backup, Meter, PruneRequest, Repository, testing};
use backup_service::{Run, Site, create::Options, failure, restore, restore::Request};
use blockstore::{
    changes::Granularity,
    snapshot::{Command, Snapshot, VolumeCommand},
};
use bytes::Bytes;
use client::{
    Connector,
    failure::{Failure, Outcome},
};
use fs::{Caller, path};

use super::{Drill, Image, PRIMARY, STANDBY};
use crate::targets::cluster::{check::backups, events};

const TIMEOUT: Duration = Duration::from_secs(30);
/// Each page of a file starts with this, so that it can be found on the disks.
pub(super) const PAGE_MARK: &[u8] = b"a page of the drill";
const FILES: u64 = 4;

struct Admin(Connector);

impl Site for Admin {
    async fn take_snapshot(&self, name: &str) -> Outcome<Snapshot> {
        let mut session = self.0.snapshot_session().await?;
        let taken = session.create(name).await;
        session.close().await;
        Ok(taken?)
    }

    async fn remove_snapshot(&self, snapshot: &Snapshot) -> Outcome {
        Ok(self.0.change_catalog(Command::Delete { id: snapshot.id }).await.map(drop)?)
    }
}

impl Drill {
    /// A day: the primary changes and is backed up, the standby follows, and something else happens.
    pub(super) async fn step(&mut self) {
        if self.rng.chance(30) {
            let outcome = self.damage_repository().await;
            tracing::info!(?outcome, "drill: damage");
        }
        let is_usable = self.rng.chance(25) || self.change_primary().await.is_ok();
        let outcome = self.back_up(PRIMARY).await;
        tracing::info!(?outcome, is_usable, "drill: backup");
        if !is_usable || outcome.is_err() || self.rng.chance(10) {
            let outcome = self.restore(PRIMARY, true).await;
            tracing::info!(?outcome, "drill: restore of the primary");
        }
        for overwrite in [false, true] {
            let outcome = self.restore(STANDBY, overwrite).await;
            tracing::info!(?outcome, overwrite, "drill: restore of the standby");
            if outcome.is_ok() || self.rng.chance(20) {
                break;
            }
        }
        if self.rng.chance(30) {
            let outcome = self.prune().await;
            tracing::info!(?outcome, "drill: prune");
        }
    }

    fn repository(&self) -> Repository {
        testing::open(&self.world, self.objects.clone(), TIMEOUT)
    }

    async fn volume(&self, name: &str) -> Outcome<Connector> {
        Ok(self.connector.clone().on_volume(name).await?)
    }

    async fn change_primary(&mut self) -> Outcome {
        if self.connector.catalog().await?.find_volume(PRIMARY).is_none() {
            let (request, name) = (self.rng.next_u64(), PRIMARY.to_owned());
            let create = VolumeCommand::Create { request, name, size: None };
            self.connector.change_catalog(Command::Volume(create)).await?;
        }
        let mount = self.volume(PRIMARY).await?.connect().await?;
        let (change, name) = (self.rng.next_u64(), format!("/{}", self.rng.between(0, FILES)));
        self.in_cluster.pasts.entry(PRIMARY).or_default().push(change);
        let mut page = [PAGE_MARK, &change.to_le_bytes()].concat();
        page.resize(4096, 1);
        let content = Bytes::from(page.repeat(self.rng.pick(40) + 1));
        let written = path::write_file(mount.fs(), &name, content, Caller::default()).await;
        mount.close(&self.world, TIMEOUT).await?;
        written.map(drop).map_err(|error| Failure::usage(error.to_string()))
    }

    async fn back_up(&mut self, name: &'static str) -> Outcome {
        let (site, repository) = (Admin(self.volume(name).await?), self.repository());
        let options = Options { is_full: self.rng.chance(5), ..Options::default() };
        let run = Run {
            world: &self.world,
            connector: &site.0,
            cluster: 1,
            site: &site,
            repository: &repository,
            options: &options,
            last: self.in_cluster.last_backups.get(name).cloned(),
        };
        let (created, last) = run.back_up(&Meter::default(), pending()).await?;
        self.in_cluster.last_backups.extend(last.map(|last| (name, last)));
        self.events.extend(created.repaired.iter().map(|_| events::REPAIRED_BACKUPS));

        let (backup, past) = (&created.backup, self.in_cluster.pasts.get(name).cloned());
        let stored = Image::of_backup(&repository, backup).await;
        let catalog = site.0.catalog().await?;
        let volume = site.0.volume().handle;
        let snapshot = client::find_snapshot(&catalog, volume, &backup.summary.snapshot.name)?;
        // The backup lacks a page that has rotted, or has it from the last one.
        let violation = match &stored {
            Err(error) => Some(format!("new backup {}: {error}", backup.id)),
            Ok(stored) => {
                let expected = stored.overlaid_with(&site.0, snapshot).await;
                expected.ok().and_then(|it| it.difference(stored))
            }
        };
        self.verdicts.push((backups::INTACT, violation));
        self.backups.insert(backup.id, (stored.unwrap_or_default(), past.unwrap_or_default()));
        let listing = repository.list().await.map_err(failure)?;
        let newest = backup::newest(&listing.backups.iter().collect::<Vec<_>>());
        let past_of = |backup: &Backup| &self.backups[&backup.id].1;
        let is_newest = newest.is_some_and(|it| past_of(it.backup) == past_of(backup));
        let violation = format!("backup {} of the live data is not the newest", backup.id);
        self.verdicts.push((backups::DESCENT, (!is_newest).then_some(violation)));
        if self.rng.chance(15) {
            site.remove_snapshot(snapshot).await?;
        }
        Ok(())
    }

    /// Restores the newest backup, or with `overwrite` sometimes any.
    async fn restore(&mut self, name: &'static str, overwrite: bool) -> Outcome {
        let repository = self.repository();
        let listing = repository.list().await.map_err(failure)?;
        let all: Vec<&Backup> = listing.backups.iter().collect();
        let Some(newest) = backup::newest(&all) else { return Ok(()) };
        let is_any = overwrite && self.rng.chance(30);
        let backup = if is_any { all[self.rng.pick(all.len())] } else { newest.backup };
        let mut request = Request::new(backup, name);
        (request.overwrite, request.is_named) = (overwrite, overwrite);
        request.accepts_loss = self.rng.chance(30);
        let (source, meter) = ((&repository, &listing), Meter::default());
        let restored =
            restore(&self.connector, source, &request, &meter, Box::pin(pending())).await?;

        let (image, past) = self.backups[&backup.id].clone();
        let held = self.in_cluster.pasts.insert(name, past.clone());
        if let Some(held) = held.filter(|_| name == STANDBY && !overwrite) {
            let violation = format!("the standby had {held:x?}, and took {past:x?}");
            self.verdicts.push((backups::DESCENT, (!past.starts_with(&held)).then_some(violation)));
        }
        if restored.written.lost.bytes > 0 {
            return Ok(());
        }
        let site = Admin(self.volume(name).await?);
        let snapshot = site.take_snapshot(&format!("check-{}", self.rng.next_u64())).await?;
        let violation = match image_of(&site.0, &snapshot).await {
            Ok(found) => found.normalized().difference(&image.normalized()),
            Err(error) => Some(format!("{error:#}")),
        };
        self.verdicts.push((backups::RESTORED, violation.map(|it| format!("{name}: {it}"))));
        site.remove_snapshot(&snapshot).await
    }

    /// A removed backup must be an earlier state of one that is kept.
    async fn prune(&mut self) -> Outcome {
        let (repository, mut request) = (self.repository(), PruneRequest::default());
        request.retention.last = self.rng.between(1, 4) as u32;
        let before = repository.list().await.map_err(failure)?.backups;
        let session = repository.begin_prune(TIMEOUT).await.map_err(failure)?;
        let pruned = session.prune(&request, &Meter::default()).await;
        session.close().await;
        let pruned = pruned.map_err(failure)?;
        let whole = pruned.kept.iter().filter(|it| !pruned.damaged.contains(&it.id));
        for backup in whole {
            let found = Image::of_backup(&repository, backup).await.map_err(|it| it.to_string());
            let expected = &self.backups[&backup.id].0;
            self.verdicts
                .push((backups::INTACT, found.map_or_else(Some, |it| it.difference(expected))));
        }
        for id in pruned.removed {
            let is_complete = |it: &Backup| it.summary.unreadable_bytes == 0;
            let was_complete = before.iter().any(|it| it.id == id && is_complete(it));
            let mut kept = pruned.kept.iter().filter(|it| is_complete(it) || !was_complete);
            let is_continued =
                kept.any(|it| self.backups[&it.id].1.starts_with(&self.backups[&id].1));
            let violation = format!("no later state of backup {id} is kept");
            self.verdicts.push((backups::RETAINED, (!is_continued).then_some(violation)));
        }
        Ok(())
    }

    /// Deletes, shortens or alters a pack. Only a check can find the last of these.
    async fn damage_repository(&mut self) -> Outcome {
        let mut packs = self.objects.lock().clone();
        packs.retain(|name, bytes| name.starts_with("packs") && !bytes.is_empty());
        let position = self.rng.pick(packs.len().max(1));
        let Some((name, bytes)) = packs.into_iter().nth(position) else { return Ok(()) };
        let (mut bytes, at) = (bytes.to_vec(), self.rng.pick(bytes.len()));
        match self.rng.between(0, 3) {
            0 => drop(self.objects.lock().remove(&name)),
            1 => drop(self.objects.lock().insert(name, bytes[..at].to_vec().into())),
            _ => {
                bytes[at] ^= 1;
                self.objects.lock().insert(name, bytes.into());
                self.repository().verify(None, true, &Meter::default()).await.map_err(failure)?;
            }
        }
        Ok(())
    }
}

async fn image_of(volume: &Connector, snapshot: &Snapshot) -> Outcome<Image> {
    let mut image = Image::default();
    image.update(volume, None, snapshot, Granularity::Block).await?;
    Ok(image)
}
