//! The end of a schedule: a new client reads every file, fsck runs, and the histories are checked.

use std::{sync::Arc, time::Duration};

use blockstore::{
    Fence, PAGE,
    client::{Client, ClientConfig},
    map::MAIN,
};
use parking_lot::Mutex;

use super::{RECOVERY_TIMEOUT, Schedule, half_failure};
use crate::{
    Error,
    linearizability::Verdict,
    targets::{
        blocks::{
            net::{Dialer, NodeAddr},
            replicas,
        },
        cluster::{
            Scope,
            check::{atomic, fsck, latest, space, synced},
            observers::ObservedDisk,
            snapshots,
        },
    },
};

/// The network address of fsck.
const FSCK_ADDR: NodeAddr = 900;
/// A fence id that no session has.
const NO_SESSION: Fence = Fence(u64::MAX - 1);

impl Schedule {
    /// Reads everything from a new client, unmounts, and runs the final checks.
    pub(super) fn finish(&mut self) -> Result<(), Error> {
        let replica = self.finish_read_replica()?;
        let (client, mount) = self.start_client(None);
        let ended = Arc::new(Mutex::new(None));
        let last = self.worker(client, &mount).read_everything(Arc::clone(&ended));
        mount.world.spawn("last", last);
        self.mounts.push((client, mount));
        self.until("a new client has seen every file", |_| ended.lock().is_some())?;
        let seen = ended.lock().take();
        if let Some(Err(error)) = seen {
            return Err(self.stuck(format!("the final client failed: {error}")));
        }
        replica.as_ref().map_or(Ok(()), |replica| self.compare_read_replica(replica))?;
        self.wait_for_recoveries()?;
        self.run_under_cache_pressure()?;
        super::saved_work::run(self)?;
        half_failure::run(self)?;
        super::slow_links::run(self)?;
        super::sparse_fill::run(self)?;
        let checks_cleanup = self.scope == Scope::Cluster;
        if checks_cleanup {
            self.check_idle_volume()?;
        }
        self.close_all()?;
        self.check_histories()?;
        replica.map_or(Ok(()), |replica| self.check_replica_reads(&replica))?;
        self.check_snapshots()?;
        if checks_cleanup {
            self.check_idle_servers()?;
            self.check_clone()?;
        }
        self.stop_services()?;
        self.check_history()?;
        let report = self.run_fsck()?;
        self.judge(fsck::NAME, fsck::damage(&report))?;
        if checks_cleanup {
            self.judge(space::NAME, space::leak(&report))?;
        }
        self.compare_replicas()
    }

    /// An unreplayed journal would look like damage to fsck.
    pub(super) fn wait_for_recoveries(&mut self) -> Result<(), Error> {
        self.until("every dead session is recovered", |schedule| {
            let has_client =
                |session| schedule.mounts.iter().any(|it| it.1.session() == Some(session));
            // A silent session expires at the end of its retention. Without the services, nobody
            // recovers a clone whose client has died.
            schedule.coordinators.mount_sessions().into_iter().all(has_client)
                && schedule.coordinators.are_all_recovered(schedule.services.is_none())
        })
    }

    fn check_histories(&mut self) -> Result<(), Error> {
        let (history, steps) = {
            let mut recorder = self.recorder.lock();
            (recorder.history(), recorder.steps())
        };
        for (name, check) in
            [(latest::NAME, latest::check as fn(&[_]) -> _), (synced::NAME, synced::check)]
        {
            self.count_check(name);
            match check(&history) {
                Verdict::Linearizable { .. } => {}
                Verdict::Violated { report } => return Err(self.violated(name, report)),
                Verdict::Exhausted { key } => {
                    let exhausted = format!("the linearizability check ran out of budget on {key}");
                    return Err(self.stuck(exhausted));
                }
            }
        }
        let verdict = atomic::check(&steps);
        // With too many unknown outcomes F3 stays unchecked. The report counts these cases.
        let exhausted = matches!(verdict, Verdict::Exhausted { .. });
        self.report.count("searches for F3 given up", u64::from(exhausted));
        match verdict {
            Verdict::Linearizable { .. } => {
                self.count_check(atomic::NAME);
                Ok(())
            }
            Verdict::Violated { report } => Err(self.violated(atomic::NAME, report)),
            Verdict::Exhausted { .. } => Ok(()),
        }
    }

    /// Unmounts all clients. Waits for those that are still connecting, which would otherwise write
    /// during the final checks.
    pub(super) fn close_all(&mut self) -> Result<(), Error> {
        self.until("every client is mounted", |schedule| {
            schedule.mounts.iter().all(|(_, mount)| !mount.is_connecting())
        })?;
        let left = Arc::new(Mutex::new(self.mounts.len()));
        for (client, mount) in &self.mounts {
            mount.stop_reconnecting();
            let (left, slot) = (Arc::clone(&left), Arc::clone(&mount.running));
            let (recorder, clock, client) =
                (Arc::clone(&self.recorder), Arc::clone(&self.clock), *client);
            mount.world.spawn("close", async move {
                let running = slot.lock().take();
                if let Some(running) = running
                    && let Err(error) = running.view.fs.close().await
                {
                    // A mount that has lost its lease cannot close cleanly, which is acceptable.
                    let now = clock.now().as_duration();
                    let mut recorder = recorder.lock();
                    recorder.log(now, || format!("client {client}: close: {error}"));
                    recorder.session_ended(client);
                }
                *left.lock() -= 1;
            });
        }
        self.until("every client is unmounted", |_| *left.lock() == 0)
    }

    /// Checks B1 at rest: all replicas of every written page are equal.
    fn compare_replicas(&mut self) -> Result<(), Error> {
        let pages = self.observers.blocks.lock().pages();
        let violation = replicas::violation(&self.servers, pages, PAGE as u32);
        self.judge(replicas::NAME, violation)?;
        self.check_chunk_rows()
    }

    /// Checks F6 for each snapshot that is left.
    fn check_snapshots(&mut self) -> Result<(), Error> {
        let world = self.servers.helper_machine();
        let (map, net) = (self.servers.map_client(FSCK_ADDR, &world), self.servers.net.clone());
        let dialer = Arc::new(Dialer { net, local: FSCK_ADDR, world: world.clone() });
        let results = self.complete("the snapshots are checked", &world.clone(), async move {
            let catalog = map.catalog(world.clock.now() + RECOVERY_TIMEOUT).await.ok()?;
            let mut results = Vec::new();
            for snapshot in catalog.snapshots(MAIN).iter().filter(|it| it.is_complete) {
                let config =
                    ClientConfig { volume: snapshot.handle, ..ClientConfig::new(NO_SESSION) };
                let opened = Client::open(&world, map.clone(), dialer.clone(), config).await;
                let violation = snapshots::violation(opened.ok()?).await;
                // A client's last deletion may still have been in flight.
                let now = map.catalog(world.clock.now() + RECOVERY_TIMEOUT).await;
                if !now.is_ok_and(|now| now.find(MAIN, &snapshot.name).is_none()) {
                    results.push(violation);
                }
            }
            Some(results)
        })?;
        let results = results.ok_or_else(|| self.stuck("cannot open a snapshot".to_owned()))?;
        for violation in results {
            self.judge(snapshots::NAME, violation)?;
        }
        Ok(())
    }

    fn run_fsck(&mut self) -> Result<fs::check::Report, Error> {
        let world = self.servers.helper_machine();
        let map = self.servers.map_client(FSCK_ADDR, &world);
        let net = self.servers.net.clone();
        let dialer = Arc::new(Dialer { net, local: FSCK_ADDR, world: world.clone() });
        let observers = self.observers.clone();
        let report = self.complete("the volume is checked", &world.clone(), async move {
            let disk = loop {
                let config = ClientConfig::new(NO_SESSION);
                if let Ok(disk) = Client::open(&world, map.clone(), dialer.clone(), config).await {
                    break disk;
                }
                world.clock.sleep(Duration::from_millis(50)).await;
            };
            let disk =
                Arc::new(ObservedDisk { disk, session: NO_SESSION.0, owner: None, observers });
            fs::check::check(disk, None).await
        })?;
        report.map_err(|error| self.violated(fsck::NAME, error.to_string()))
    }
}
