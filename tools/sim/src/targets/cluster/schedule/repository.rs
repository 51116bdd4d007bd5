//! Processes that back up to one repository, prune it and read from it, while their requests fail,
//! stall and arrive late. Their clocks run fast, so that locks expire within a schedule.

mod storage;
mod volume;

use std::{sync::Arc, time::Duration};

use backup::{
    Backup, Error, Meter, Origin, PruneRequest, Repository,
    testing::{self, MemoryStorage},
};
use futures_util::future::join_all;
use parking_lot::Mutex;
use world::World;

use self::{
    storage::{FaultyStorage, MAX_DELAY},
    volume::Volume,
};
use crate::{
    runtime::{
        executor::{ClockSkew, Executor},
        rng::Rng,
    },
    targets::cluster::{check::backups, events, observers::Observers, recorder::Recorder},
};

const PROCESSES: usize = 3;
const COMMANDS_PER_PROCESS: usize = 16;
/// The clocks run a thousand times as fast as the true time.
const CLOCK_DRIFT_PPM: i64 = 999_000_000;
/// A skew of more than ten minutes makes a live lock seem dead.
const MAX_SKEW_MILLIS: u64 = 20 * 60_000;
const MAX_PAUSE_MILLIS: u64 = 4 * 60_000;
/// Longer than a lock without heartbeats lasts.
const LOCK_WAIT: Duration = Duration::from_secs(15 * 60);
/// Longer than any delay, so that no request is sent twice.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

/// What all processes share.
struct Site {
    objects: Arc<MemoryStorage>,
    volume: Arc<Volume>,
    /// How many backups of each volume a prune keeps.
    keep_last: u32,
    /// The backups whose commands have reported success.
    finished: Mutex<Vec<Backup>>,
    observers: Observers,
    recorder: Arc<Mutex<Recorder>>,
}

/// Adds the machines. Returns the world of one, and the commands to run in it.
pub(super) fn commands(
    seed: u64,
    executor: &mut Executor,
    observers: &Observers,
    recorder: &Arc<Mutex<Recorder>>,
) -> (World, impl Future<Output = ()> + Send + use<>) {
    let mut rng = Rng::new(seed ^ 0xbac2);
    let max_skew = if rng.chance(30) { MAX_SKEW_MILLIS } else { 1000 };
    let mut processes = Vec::new();
    for _ in 0..PROCESSES {
        let skew = ClockSkew { offset: rng.millis(0, max_skew), fast: CLOCK_DRIFT_PPM };
        processes.push((executor.machine(skew).1, rng.fork()));
    }
    let world = processes[0].0.clone();
    let site = Site {
        objects: Arc::default(),
        volume: Arc::new(Volume::new(world.clone(), rng.fork())),
        keep_last: rng.between(1, 3) as u32,
        finished: Mutex::default(),
        observers: observers.clone(),
        recorder: Arc::clone(recorder),
    };
    let last = world.clone();
    let commands = async move {
        join_all(processes.into_iter().map(|(world, rng)| site.run_process(world, rng))).await;
        site.finish(&last, &mut rng).await;
    };
    (world, commands)
}

impl Site {
    async fn run_process(&self, world: World, mut rng: Rng) {
        for _ in 0..COMMANDS_PER_PROCESS {
            world.clock.sleep(rng.millis(0, MAX_PAUSE_MILLIS)).await;
            let storage = FaultyStorage::new(&world, &self.objects, rng.fork());
            let repository = testing::open(&world, Arc::new(storage), REQUEST_TIMEOUT);
            let (command, outcome) = match rng.between(0, 10) {
                0..5 => ("backup", self.back_up(&world, &repository, &mut rng).await),
                5..9 => ("prune", self.prune(&repository).await),
                _ => ("read", self.read_oldest(&repository).await),
            };
            tracing::info!(command, ?outcome, "repository command");
            match outcome {
                Err(Error::Damaged(cause)) => self.judge(backups::INTACT, Some(cause)),
                Err(Error::LockLost) => self.count(events::LOST_REPOSITORY_LOCKS),
                _ => {}
            }
            self.check(&world).await;
        }
    }

    /// Without faults, no lock or leftover may stop a backup or a prune.
    async fn finish(&self, world: &World, rng: &mut Rng) {
        world.clock.sleep(MAX_DELAY).await;
        let repository = testing::open(world, self.objects.clone(), REQUEST_TIMEOUT);
        let backed_up = self.back_up(world, &repository, rng).await;
        let outcome = backed_up.and(self.prune(&repository).await);
        self.judge(backups::USABLE, outcome.err().map(|error| error.to_string()));
        self.check(world).await;
    }

    /// Backs up one of two volumes of the same name, as a cluster and its standby have.
    async fn back_up(
        &self,
        world: &World,
        repository: &Repository,
        rng: &mut Rng,
    ) -> Result<(), Error> {
        let identity = if rng.chance(80) { "primary" } else { "standby" };
        let origin = Origin::new("main".to_owned(), identity.to_owned(), None);
        let session = repository.begin_backup(origin, rng.chance(10), LOCK_WAIT).await?;
        let snapshot = self.volume.change_and_snapshot(world.clock.wall().seconds);
        let created = session.copy(self.volume.clone(), snapshot, &Meter::default()).await;
        if let Ok(created) = &created {
            self.finished.lock().push(created.backup.clone());
            if created.is_resumed {
                self.count(events::CONTINUED_BACKUPS);
            }
            self.check_content(world, &created.backup).await;
        }
        session.close().await;
        created.map(drop)
    }

    async fn prune(&self, repository: &Repository) -> Result<(), Error> {
        let mut request = PruneRequest::default();
        request.retention.last = self.keep_last;
        let session = repository.begin_prune(LOCK_WAIT).await?;
        let pruned = session.prune(&request, &Meter::default()).await;
        session.close().await;
        if pruned?.repacked_bytes > 0 {
            self.count(events::REPACKING_PRUNES);
        }
        Ok(())
    }

    /// Reads without a lock, as a mount does.
    async fn read_oldest(&self, repository: &Repository) -> Result<(), Error> {
        let Some(backup) = repository.list().await?.backups.into_iter().next() else {
            return Ok(());
        };
        self.judge(backups::INTACT, self.volume.difference(repository, &backup).await?);
        Ok(())
    }

    /// The repository as it is at this moment.
    fn copy_of_repository(&self, world: &World) -> Repository {
        let objects = MemoryStorage::new(self.objects.lock().clone());
        testing::open(world, Arc::new(objects), REQUEST_TIMEOUT)
    }

    async fn check_content(&self, world: &World, backup: &Backup) {
        match self.volume.difference(&self.copy_of_repository(world), backup).await {
            // The reply was late. `check` decides whether the removal was right.
            Err(Error::Removed(_)) => {}
            compared => {
                self.judge(backups::INTACT, compared.unwrap_or_else(|it| Some(it.to_string())));
            }
        }
    }

    /// Checks that all listed backups have their parts, and that none was removed too early.
    async fn check(&self, world: &World) {
        let (repository, finished) = (self.copy_of_repository(world), self.finished.lock().clone());
        let verified = match repository.verify(None, false, &Meter::default()).await {
            Ok(verified) => verified,
            Err(error) => return self.judge(backups::INTACT, Some(error.to_string())),
        };
        let damage = || format!("a listed backup lacks {:?}", verified.damaged_objects);
        // Before the first backup has finished, there may be packs and nothing to list.
        let is_intact = verified.is_intact() || verified.lacks_manifests;
        self.judge(backups::INTACT, (!is_intact).then(damage));
        let listed = || verified.backups.iter().map(|checked| &checked.backup);
        let is_lost = |backup: &&Backup| {
            let is_newer = |it: &&Backup| {
                let order = |it: &Backup| (it.summary.snapshot.created, it.summary.sequence);
                it.summary.volume == backup.summary.volume && order(it) >= order(backup)
            };
            listed().all(|it| it.id != backup.id)
                && listed().filter(is_newer).count() < self.keep_last as usize
        };
        let lost = finished.iter().find(is_lost);
        self.judge(backups::RETAINED, lost.map(|it| format!("backup {} is gone", it.id)));
    }

    fn judge(&self, invariant: &'static str, violation: Option<String>) {
        self.observers.blocks.lock().results.record(invariant, violation);
    }

    fn count(&self, event: &'static str) {
        self.recorder.lock().count_event(event);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::targets::cluster::{Options, Scope, schedule::Schedule};

    #[test]
    fn repository_outlasts_faults() {
        for seed in 0..4 {
            let mut schedule = Schedule::new(seed, Scope::Files, &Options::default());
            schedule.set_up().unwrap();
            let Schedule { servers, observers, recorder, .. } = &mut schedule;
            let (world, commands) = commands(seed, &mut servers.executor, observers, recorder);
            schedule.complete("all commands have ended", &world, commands).unwrap();
        }
    }
}
