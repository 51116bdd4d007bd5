//! One backup: takes its snapshot, copies that, and deletes the snapshots that it has replaced.

use std::{pin::pin, sync::Arc};

use backup::{BackupSession, Created, Meter, Origin, Repository};
use blockstore::snapshot::{Catalog, Snapshot};
use client::{Connector, History, failure::Outcome};
use world::World;

use super::Options;
use crate::{
    backup_record::LastBackup,
    descent::Evidence,
    failure, origin,
    source::{self, Snapshots},
    until,
};

/// Changes the snapshots of the volume that is backed up.
pub trait Site {
    /// Takes a snapshot.
    fn take_snapshot(&self, name: &str) -> impl Future<Output = Outcome<Snapshot>>;
    /// Deletes one.
    fn remove_snapshot(&self, snapshot: &Snapshot) -> impl Future<Output = Outcome>;
}

/// What a backup needs.
pub struct Run<'a, S> {
    /// The environment.
    pub world: &'a World,
    /// The connector for the volume.
    pub connector: &'a Connector,
    /// The ID of its cluster.
    pub cluster: u128,
    /// Changes its snapshots.
    pub site: &'a S,
    /// The repository.
    pub repository: &'a Repository,
    /// The options.
    pub options: &'a Options,
    /// What the cluster has recorded of the volume's last backup.
    pub last: Option<LastBackup>,
}

impl<S: Site> Run<'_, S> {
    /// Makes the backup, unless `stop` ends first. Also returns a new value for [`Self::last`], if the
    /// backup holds the volume's own, latest state.
    pub async fn back_up(
        &self,
        meter: &Meter,
        stop: impl Future<Output = ()>,
    ) -> Outcome<(Created, Option<LastBackup>)> {
        let (volume, mut stop) = (origin(self.cluster, self.connector.volume()), pin!(stop));
        let begin =
            self.repository.begin_backup(volume.clone(), self.options.is_full, self.options.wait);
        let session = until(&mut stop, async { begin.await.map_err(failure) }).await?;
        let created = self.copy(&session, &volume, meter, stop).await;
        session.close().await;
        created
    }

    async fn copy(
        &self,
        session: &BackupSession,
        volume: &Origin,
        meter: &Meter,
        stop: impl Future<Output = ()>,
    ) -> Outcome<(Created, Option<LastBackup>)> {
        let connector = self.connector;
        let backups = session.earlier_backups();
        let (history, catalog) = (History::read(connector).await?, connector.catalog().await?);
        let snapshots = catalog.snapshots(connector.volume().handle);
        let find = |info: &_| source::find(snapshots, history, info);
        let needed = session.needed_snapshots(|info| find(info).is_some());
        let mut used: Vec<Snapshot> = needed.iter().filter_map(find).cloned().collect();
        // A failed or killed repair has left these, and the next one needs them.
        for left in backups.iter().filter_map(|it| find(&it.summary.snapshot)) {
            if self.is_own(left) && used.iter().all(|it| it.id != left.id) {
                used.push(left.clone());
            }
        }

        let snapshot = self.snapshot(&catalog, &used).await?;
        let earlier: Vec<Snapshot> = used.iter().filter(|it| self.is_own(it)).cloned().collect();
        let copy = async {
            let last = self.last.as_ref();
            let evidence = Evidence { connector, history, volume, backups, snapshots, last };
            let descent = evidence.descent_of(&snapshot).await?;
            used.push(snapshot.clone());
            let source = Arc::new(Snapshots::open(connector, history, used).await?);
            let info = (source::describe(history, &snapshot), snapshot.id);
            session.copy_with_descent(source, info, descent, meter).await.map_err(failure)
        };
        let created = until(stop, copy).await?;

        // The user may delete a snapshot of their own, so the earlier one stays in that case.
        let is_replaced = self.options.snapshot.is_none() && !created.is_repair_unfinished;
        for snapshot in earlier.iter().filter(|_| is_replaced) {
            if let Err(failure) = self.site.remove_snapshot(snapshot).await {
                let (snapshot, error) = (&snapshot.name, format!("{failure:#}"));
                tracing::warn!(snapshot, error, "cannot delete a snapshot; the next backup does");
            }
        }
        let new = created.backup.summary.ancestry();
        let is_behind = |it: &backup::Summary| it.ancestry().descends_from(new.point);
        let (volume, history) = (volume.identity.clone(), history.to_string());
        let last = LastBackup::Known { point: new.point, volume, history };
        let is_latest = !new.is_copy
            && !backups.iter().any(|it| is_behind(&it.summary))
            && !self.last.as_ref().is_some_and(|old| old.is_later_than(&last));
        Ok((created, is_latest.then_some(last)))
    }

    /// The snapshot to back up. Before it takes one, deletes those that failed backups have left.
    async fn snapshot(&self, catalog: &Catalog, used: &[Snapshot]) -> Outcome<Snapshot> {
        let volume = self.connector.volume().handle;
        if let Some(name) = &self.options.snapshot {
            return Ok(client::find_snapshot(catalog, volume, name)?.clone());
        }
        for snapshot in catalog.snapshots(volume) {
            let is_used = used.iter().any(|it| it.id == snapshot.id);
            if snapshot.is_complete && self.is_own(snapshot) && !is_used {
                self.site.remove_snapshot(snapshot).await?;
            }
        }
        let name =
            client::unused_name(catalog, volume, &self.prefix(), self.world.clock.wall().seconds);
        // A copy of the cluster may take a snapshot with the same numbers in the same second.
        self.site.take_snapshot(&format!("{name}-{:08x}", self.world.rng().next_u64() as u32)).await
    }

    fn prefix(&self) -> String {
        format!("backup-{}", self.repository.id())
    }

    fn is_own(&self, snapshot: &Snapshot) -> bool {
        snapshot.name.strip_prefix(&self.prefix()).is_some_and(|rest| rest.starts_with('-'))
    }
}
