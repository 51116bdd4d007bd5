//! Outages and long partitions, which the mounts that wait must outlast.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use fs::{Caller, Fs, InodeNo, Node};
use futures_util::FutureExt as _;
use lockservice::{Locks as _, SessionId};
use world::World;

use super::{NumberedMount, Schedule};
use crate::{
    Error,
    targets::{
        blocks::{
            faults::Fault as NetFault,
            net::{COORDINATORS, NodeAddr},
        },
        cluster::{
            coordinators::LEASE,
            events,
            faults::Fault,
            mount::{FIRST_CLIENT_WITHOUT_LOANS, Mount},
        },
    },
};

/// The invariant's name in reports.
const SESSIONS_SURVIVE: &str = "L7: an outage alone ends no session";
const CHANGE_IS_SEEN: &str = "L7: a resumed session has dropped its forfeited locks";
/// The length of an outage.
const OUTAGE: Duration = LEASE.saturating_mul(5);
/// The time after an outage in which a session would be found expired.
const SETTLE_TIME: Duration = LEASE.saturating_mul(3);

impl Schedule {
    /// Cuts the only client off from all servers. Another mount changes only the root, which the
    /// client has merely read. So the client must resume, and see the change.
    pub(super) fn run_long_partition(&mut self) -> Result<(), Error> {
        // A borrower that answers no recall would lose its session.
        let neighbor = self.start_mount(FIRST_CLIENT_WITHOUT_LOANS, None);
        self.until("the neighbor is mounted", |_| !neighbor.is_connecting())?;
        let make = |name: &'static [u8]| {
            move |fs: Arc<Fs>| async move {
                fs.make(InodeNo::ROOT, name, Node::directory(0o777), Caller::default()).await?;
                fs.sync().await
            }
        };
        let links =
            |fs: Arc<Fs>| async move { Ok(fs.getattr(InodeNo::ROOT).await?.attributes.nlink) };
        call(process_of(&neighbor), self, make(b"before"))?;
        let sessions = self.prepare_outage()?;
        let before = call(process_of(&self.mounts[0].1), self, links)?;
        let servers: Vec<NodeAddr> =
            self.servers.servers().into_iter().chain(COORDINATORS).collect();
        for (_, mount) in &self.mounts {
            let links = servers.iter().flat_map(|it| [(mount.addr, *it), (*it, mount.addr)]);
            self.servers.net.cut(&Vec::from_iter(links), NetFault::Partition);
        }
        self.log(|| "the only client is cut off".to_owned());
        // Sometimes the client is upgrading the lock that it forfeits.
        let upgrader = process_of(&self.mounts[0].1).filter(|_| self.seed.is_multiple_of(4));
        let expected = before + 1 + u32::from(upgrader.is_some());
        if let Some((world, fs)) = upgrader {
            world.spawn("mkdir", make(b"own")(fs).map(drop));
        }
        let end = self.now() + OUTAGE;
        call(process_of(&neighbor), self, make(b"meanwhile"))?;
        self.run_for(end.saturating_sub(self.now()))?;
        self.servers.net.heal();
        self.report.count(events::LONG_PARTITIONS, 1);
        self.check_sessions(&sessions)?;
        let after = call(process_of(&self.mounts[0].1), self, links)?;
        let violation =
            (after != expected).then(|| format!("the root has {after} links, not {expected}"));
        self.judge(CHANGE_IS_SEEN, violation)?;
        call(process_of(&neighbor), self, |fs| async move { fs.close().await })?;
        self.servers.executor.kill(neighbor.machine);
        Ok(())
    }

    /// Turns all servers off. No session of a mount that waits may end.
    pub(super) fn run_outage(&mut self) -> Result<(), Error> {
        let sessions = self.prepare_outage()?;
        self.begin_outage(OUTAGE, true);
        self.run_for(OUTAGE)?;
        self.until("the servers are back", |it| it.down.is_empty() && it.servers.is_healthy())?;
        self.report.count(events::OUTAGES, 1);
        self.check_sessions(&sessions)
    }

    /// Sometimes begins an outage among the other faults. Returns whether it did.
    pub(super) fn inject_outage(&mut self) -> bool {
        let is_due = self.features.has_outages && self.is_unrestricted && self.rng.chance(3);
        if is_due {
            let duration = LEASE + self.rng.millis(0, 8000);
            self.begin_outage(duration, self.faults.contains(&Fault::AllServersPower));
        }
        is_due
    }

    fn begin_outage(&mut self, duration: Duration, includes_block_servers: bool) {
        self.log(|| format!("an outage of {duration:?} begins"));
        self.recorder.lock().faults_end = u64::MAX;
        self.coordinators.power_off(duration);
        // The history of the disk allows for a total loss of power only with this fault.
        let loses_power = self.faults.contains(&Fault::AllServersPower);
        for id in self.servers.servers() {
            if includes_block_servers && !self.down.contains(&id) {
                let power = loses_power.then(|| self.rng.between(0, 101));
                let downtime = duration + self.rng.millis(0, 500);
                self.kill_server(id, power, downtime);
            }
        }
    }

    /// Lets the clients start their work. Returns the sessions of those that wait through outages.
    fn prepare_outage(&mut self) -> Result<Vec<(u64, SessionId)>, Error> {
        self.until("every client is mounted", |it| {
            it.mounts.iter().all(|it| !it.1.is_connecting())
        })?;
        let warm_up = self.rng.millis(300, 2000);
        self.run_for(warm_up)?;
        self.recorder.lock().faults_end = u64::MAX;
        let waiting = self.mounts.iter().filter(|(_, mount)| mount.waits);
        Ok(waiting.filter_map(|(client, mount)| Some((*client, mount.session()?))).collect())
    }

    /// Checks that each client still works under its session.
    fn check_sessions(&mut self, sessions: &[(u64, SessionId)]) -> Result<(), Error> {
        self.run_for(SETTLE_TIME)?;
        for (client, session) in sessions {
            let survives = self.mounts.iter().any(|(_, mount)| {
                mount.session() == Some(*session)
                    && mount.running.lock().as_ref().is_some_and(|running| {
                        running.view.fs.failure().is_none()
                            && mount.world.clock.now() < running.clerk.valid_until()
                    })
            });
            let violation = (!survives).then(|| format!("client {client} has lost {session:?}"));
            self.judge(SESSIONS_SURVIVE, violation)?;
        }
        Ok(())
    }
}

/// Makes a call that must succeed on a mount's file system.
fn call<T: Send + 'static, F: Future<Output = Result<T, fs::Error>> + Send + 'static>(
    process: Option<(World, Arc<Fs>)>,
    schedule: &mut Schedule,
    call: impl FnOnce(Arc<Fs>) -> F,
) -> Result<T, Error> {
    let (world, fs) = process.ok_or_else(|| schedule.stuck("a mount has ended".to_owned()))?;
    let result = schedule.complete("a call on the root returns", &world, call(fs))?;
    result.map_err(|error| schedule.stuck(format!("a call on the root has failed: {error}")))
}

fn process_of(mount: &Mount) -> Option<(World, Arc<Fs>)> {
    Some((mount.world.clone(), Arc::clone(&mount.running.lock().as_ref()?.view.fs)))
}

/// Returns how many sessions in `lapsed` have been renewed, and updates that set.
pub(super) fn count_resumed(mounts: &[NumberedMount], lapsed: &mut BTreeSet<SessionId>) -> u64 {
    let mut resumed = 0;
    for (_, mount) in mounts {
        let running = mount.running.lock();
        let Some(clerk) = running.as_ref().map(|running| &running.clerk) else { continue };
        if mount.world.clock.now() >= clerk.valid_until() {
            lapsed.insert(clerk.session());
        } else {
            resumed += u64::from(lapsed.remove(&clerk.session()));
        }
    }
    resumed
}
