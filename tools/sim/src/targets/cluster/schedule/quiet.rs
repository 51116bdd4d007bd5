//! The quiet end of a schedule, in which the cluster must clean up by itself.

use std::time::Duration;

use blockstore::{map::MAIN, protocol::link::ReplicaState, snapshot::Command};
use client::{Connector, VolumeRef};

use super::Schedule;
use crate::{
    Error,
    targets::{
        blocks::net::NodeAddr,
        cluster::check::{
            cloned_server, quota, session_state,
            space::{self, Stores},
        },
    },
};

const CLEANUP_ADDR: NodeAddr = 852;
const CLONE_ADDR: NodeAddr = 859;
/// The time within which the cluster must clean up.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The delay of the last mount's commits and checkpoints. The checks see only what is on the disk.
const CHECKPOINT_DELAY: Duration = Duration::from_secs(1);

impl Schedule {
    /// Replaces all clients by one that creates nothing, and checks S1 and S2. Half of the schedules
    /// first check S1 with the mounts that have survived.
    pub(super) fn check_idle_volume(&mut self) -> Result<(), Error> {
        self.servers.executor.set_delay_percent(0);
        if self.rng.chance(50) {
            self.wait_for_reclaim()?;
        }
        (self.config.log_push_after, self.config.data_push_after) =
            (CHECKPOINT_DELAY, CHECKPOINT_DELAY);
        self.features.takes_snapshots = false;
        let (client, mount) = self.start_client(None);
        self.until("the last client is mounted", |_| !mount.is_connecting())?;
        self.close_all()?;
        let (world, running) = (mount.world.clone(), mount.running.clone());
        for (_, closed) in std::mem::replace(&mut self.mounts, vec![(client, mount)]) {
            self.servers.executor.kill(closed.machine);
        }
        self.wait_for_recoveries()?;
        self.wait_for_reclaim()?;

        let fs = running.lock().clone().expect("the client is mounted").view.fs;
        let tree = self.tree.clone();
        let check = async move { quota::check(&fs, &tree).await };
        let checked = self.complete("the quota is checked", &world, check)?;
        let checked =
            checked.map_err(|error| self.stuck(format!("cannot read the quota: {error}")));
        checked?.map_or(Ok(()), |violation| self.judge(quota::NAME, violation))
    }

    /// Deletes all snapshots and clones of the unmounted volume, and checks S1 and S3 on the servers.
    pub(super) fn check_idle_servers(&mut self) -> Result<(), Error> {
        let world = self.servers.helper_machine();
        let (connector, clock) = (self.connector(&world, CLEANUP_ADDR), world.clock.clone());
        self.complete("all snapshots and clones are deleted", &world, async move {
            while let Err(error) = delete_snapshots_and_clones(&connector).await {
                tracing::info!(?error, "cannot delete all snapshots and clones yet");
                clock.sleep(POLL_INTERVAL).await;
            }
        })?;
        self.eventually(session_state::NAME, CLEANUP_TIMEOUT, |schedule| {
            session_state::violation(&schedule.servers, &schedule.coordinators.known_sessions())
        })?;
        self.eventually(space::NAME, CLEANUP_TIMEOUT, |it| Stores::of(&it.servers).garbage())
    }

    /// Checks B10 with a server that is serving.
    pub(super) fn check_clone(&mut self) -> Result<(), Error> {
        let view = self.servers.map_view();
        let chain = view.as_ref().and_then(|view| view.chains.first());
        let is_serving = |id: NodeAddr| {
            chain.is_some_and(|chain| {
                chain
                    .members
                    .iter()
                    .any(|member| member.server.0 == id && member.standing == ReplicaState::Serving)
            })
        };
        let Some((id, original)) =
            self.servers.running().into_iter().find(|(id, _)| is_serving(*id))
        else {
            return Ok(());
        };
        let (registration, world) =
            (cloned_server::registration(id, &original), self.servers.helper_machine());
        let map = self.servers.map_client(CLONE_ADDR, &world);
        let attempt = cloned_server::violation(world.clone(), map, registration);
        let violation = self.complete("a clone has tried to register", &world, attempt)?;
        self.judge(cloned_server::NAME, violation)
    }

    fn wait_for_reclaim(&mut self) -> Result<(), Error> {
        let timeout = CLEANUP_TIMEOUT + self.config.log_push_after + self.config.data_push_after;
        self.eventually(space::NAME, timeout, |it| {
            let stores = Stores::of(&it.servers);
            stores.orphan().or_else(|| stores.truncated())
        })
    }

    /// Checks that `violation` returns `None` within `timeout`.
    fn eventually(
        &mut self,
        invariant: &'static str,
        timeout: Duration,
        violation: impl Fn(&Self) -> Option<String>,
    ) -> Result<(), Error> {
        let end = self.now() + timeout;
        loop {
            match violation(self) {
                Some(_) if self.now() < end => self.run_for(POLL_INTERVAL)?,
                last => return self.judge(invariant, last),
            }
        }
    }
}

async fn delete_snapshots_and_clones(connector: &Connector) -> Result<(), client::Error> {
    let catalog = connector.catalog().await?;
    for clone in catalog.named_volumes() {
        let clone = connector.clone().with_volume(VolumeRef::from(clone));
        let mut session = clone.snapshot_session().await?;
        let deleted = session.delete_volume(true).await;
        session.close().await;
        deleted?;
    }
    for snapshot in catalog.snapshots(MAIN).iter().chain(catalog.published(MAIN)) {
        connector.change_catalog(Command::Delete { id: snapshot.id }).await?;
    }
    Ok(())
}
