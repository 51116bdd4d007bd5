//! A client that backs the main volume up throughout a schedule, and restores each backup into a
//! standby volume. Some restores are killed, and some are followed by a mount that crashes.

mod image;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use blockstore::{
    changes::Granularity,
    map::MAIN,
    snapshot::{Command, Snapshot},
};
use bytes::Bytes;
use client::{
    Connector, Error, History,
    restore::{Restore, RestoreRequest, RestoreStart},
};
use fs::{Caller, path};
use parking_lot::Mutex;
use world::World;

pub(super) use self::image::Image;
use super::Schedule;
use crate::{
    runtime::{executor::MachineId, rng::Rng},
    targets::{
        blocks::net::NodeAddr,
        cluster::{check::backups, events, observers::Observers, recorder::Recorder, snapshots},
    },
};

const BACKUP_ADDR: NodeAddr = 870;
const STANDBY: &str = "standby";
const FILE: &str = "/file of the standby";
const MAX_ROUNDS: u64 = 6;
const MAX_PAUSE_MILLIS: u64 = 8000;
const MAX_EXPORT_DELAY_MILLIS: u64 = 20_000;
/// The longest time after which an attempt is killed.
const MAX_INTERRUPTION_MILLIS: u64 = 1500;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(60);

struct BackupClient {
    world: World,
    rng: Rng,
    connector: Connector,
    observers: Observers,
    recorder: Arc<Mutex<Recorder>>,
    /// The backups, by label.
    repository: BTreeMap<String, Image>,
    /// The label and the snapshot of the last backup.
    base: Option<(String, Snapshot)>,
    standby: Standby,
    /// When the unfinished restore was first tried. After a disaster, it needs a consent.
    unfinished_since: Option<History>,
}

/// What the client knows about the standby volume.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Standby {
    Unchanged,
    MaybeChanged,
    /// A change was synced, and nobody has consented to overwriting it.
    Changed,
}

impl Schedule {
    fn backup_client(&mut self) -> (MachineId, BackupClient) {
        let mut rng = Rng::new(self.seed ^ 0xbac0);
        let (machine, world) = self.servers.executor.machine(super::skew(&mut rng, self.drift));
        let client = BackupClient {
            connector: self.connector(&world, BACKUP_ADDR),
            world,
            rng,
            observers: self.observers.clone(),
            recorder: Arc::clone(&self.recorder),
            repository: BTreeMap::new(),
            base: None,
            standby: Standby::Unchanged,
            unfinished_since: None,
        };
        (machine, client)
    }

    /// Returns the client's machine, which the schedule must kill before its final checks.
    pub(super) fn start_backups(&mut self) -> MachineId {
        let (machine, client) = self.backup_client();
        let (world, connector, observers) =
            (client.world.clone(), client.connector.clone(), client.observers.clone());
        let start = Rng::new(self.seed ^ 0xe4b0).millis(0, MAX_EXPORT_DELAY_MILLIS);
        client.world.spawn("export", async move {
            world.clock.sleep(start).await;
            let outcome = super::export::run(&world, &connector, &observers).await;
            tracing::info!(?outcome, "export");
        });
        client.world.clone().spawn("backups", client.run());
        machine
    }
}

impl BackupClient {
    async fn run(mut self) {
        for round in 0..MAX_ROUNDS {
            self.world.clock.sleep(self.rng.millis(0, MAX_PAUSE_MILLIS)).await;
            let label = format!("round{round}");
            while let Err(error) = self.back_up(&label).await {
                tracing::info!(?error, "cannot back up yet");
                self.world.clock.sleep(RETRY_INTERVAL).await;
            }
            // After a kill, the next attempt may be for a later backup.
            let is_restored = loop {
                let outcome = self.restore_or_die(&label).await;
                tracing::info!(?outcome, label, "restore");
                if matches!(outcome, Some(Ok(()))) || self.rng.chance(30) {
                    break matches!(outcome, Some(Ok(())));
                }
                self.world.clock.sleep(RETRY_INTERVAL).await;
            };
            if is_restored && self.rng.chance(40) {
                let outcome = self.change_standby_and_crash().await;
                tracing::info!(?outcome, "standby changed");
            }
        }
    }

    fn judge(&self, invariant: &'static str, violation: Option<String>) {
        self.observers.blocks.lock().results.record(invariant, violation);
    }

    fn count(&self, event: &'static str) {
        self.recorder.lock().count_event(event);
    }

    /// Takes a snapshot, and applies its changes to a copy of the last backup. Other clients may
    /// delete either snapshot meanwhile.
    async fn back_up(&mut self, label: &str) -> Result<(), Error> {
        let mut session = self.connector.snapshot_session().await?;
        let taken = session.create(&format!("backup-{}", self.rng.next_u64())).await;
        session.close().await;
        let (snapshot, catalog) = (taken?, self.connector.catalog().await?);
        let base = self.base.clone().filter(|(_, it)| catalog.find(MAIN, &it.name).is_some());

        let mut image = Image::default();
        image.update(&self.connector, None, &snapshot, Granularity::Block).await?;
        self.judge(backups::COMPLETE, snapshots::violation(image.to_disk().await).await);
        if let Some((base_label, base)) = base {
            let granularity = [Granularity::Block, Granularity::Page][self.rng.pick(2)];
            let mut incremental = self.repository[&base_label].clone();
            incremental.update(&self.connector, Some(&base), &snapshot, granularity).await?;
            self.judge(backups::COMPLETE, incremental.difference(&image));
            self.count(events::INCREMENTAL_BACKUPS);
            self.connector.change_catalog(Command::Delete { id: base.id }).await?;
        }
        self.repository.insert(label.to_owned(), image);
        self.base = Some((label.to_owned(), snapshot));
        Ok(())
    }

    /// Returns `None` if the attempt was killed. Its session then expires.
    async fn restore_or_die(&mut self, label: &str) -> Option<Result<(), Error>> {
        if !self.rng.chance(30) {
            return Some(self.restore(label).await);
        }
        let world = self.world.clone();
        let deadline = world.clock.now() + self.rng.millis(0, MAX_INTERRUPTION_MILLIS);
        let outcome = world.until(deadline, self.restore(label)).await.ok();
        if outcome.is_none() {
            self.count(events::INTERRUPTED_RESTORES);
        }
        outcome
    }

    async fn restore(&mut self, label: &str) -> Result<(), Error> {
        let snapshot = match self.begin_restore(label).await? {
            RestoreStart::UpToDate(snapshot) => snapshot,
            RestoreStart::Started(mut restore) => {
                let finished = self.write_and_finish(&mut restore, label).await;
                restore.close().await;
                finished?
            }
        };
        (self.standby, self.unfinished_since) = (Standby::Unchanged, None);
        let (standby, mut restored) = (self.standby_connector().await?, Image::default());
        restored.update(&standby, None, &snapshot, Granularity::Block).await?;
        self.judge(
            backups::RESTORED,
            restored.normalized().difference(&self.repository[label].normalized()),
        );
        self.count(events::RESTORES);
        Ok(())
    }

    /// Consents to overwriting only after a refusal, and checks that there was a reason for it.
    async fn begin_restore(&mut self, label: &str) -> Result<RestoreStart, Error> {
        let request = RestoreRequest::new(STANDBY, None, label);
        let history = History::read(&self.connector).await?;
        let began_in = *self.unfinished_since.get_or_insert(history);
        match self.connector.begin_restore(&request).await {
            Err(Error::Refused(reason)) if reason.contains("--overwrite") => {
                let is_unchanged = self.standby == Standby::Unchanged
                    && History::read(&self.connector).await? == began_in;
                self.judge(backups::CONSENT, is_unchanged.then_some(reason));
                self.standby = Standby::MaybeChanged;
                self.connector.begin_restore(&request.overwrite(true)).await
            }
            Ok(start) if self.standby == Standby::Changed => {
                self.judge(backups::CONSENT, Some("a synced file would be lost".to_owned()));
                Ok(start)
            }
            other => other,
        }
    }

    async fn write_and_finish(
        &mut self,
        restore: &mut Restore,
        label: &str,
    ) -> Result<Snapshot, Error> {
        // The backup of the last restore may have been pruned.
        let previous = restore.previous().filter(|_| self.rng.chance(80));
        let base = previous.map(|(label, _)| self.repository[label].clone()).unwrap_or_default();
        let differences = restore.differences(previous.map(|(_, snapshot)| snapshot)).await?;
        self.repository[label].write(restore, &base, differences).await?;
        if self.rng.chance(50) {
            let mounted = self.standby_connector().await?.connect().await;
            let violation =
                mounted.is_ok().then(|| "a half-restored volume was mounted".to_owned());
            self.judge(backups::RESTORED, violation);
        }
        restore.finish().await
    }

    /// Syncs a new file on the standby volume, crashes, and checks that the file is there.
    async fn change_standby_and_crash(&mut self) -> Result<(), Error> {
        let (standby, content) = (self.standby_connector().await?, Bytes::from(vec![7; 5000]));
        let first = standby.connect().await?;
        self.standby = Standby::MaybeChanged;
        let write = async {
            let ino =
                path::write_file(first.fs(), FILE, content.clone(), Caller::default()).await?;
            first.fs().fsync(ino).await
        };
        let is_synced = write.await.is_ok();
        first.abandon();
        if !is_synced {
            return Ok(());
        }
        self.standby = Standby::Changed;
        let second = standby.connect().await?;
        match path::read_file(second.fs(), FILE).await {
            Ok(found) => {
                let violation = (found != content).then(|| "the file has other content".to_owned());
                self.judge(backups::SYNCED, violation);
            }
            Err(error @ (fs::Error::NotFound | fs::Error::Damaged(_))) => {
                self.judge(backups::SYNCED, Some(error.to_string()));
            }
            Err(_) => {}
        }
        second.close(&self.world, CLOSE_TIMEOUT).await
    }

    async fn standby_connector(&self) -> Result<Connector, Error> {
        self.connector.clone().on_volume(STANDBY).await
    }
}
