//! The coordinators are lost, and the operator recovers the cluster with [`server::recover`].
//!
//! Clients, block servers and faults go on meanwhile. No block server is lost, so the recovery must
//! report no damage, and the clients' history must continue as if their sessions had expired.

mod command;
mod directory;

use std::{collections::BTreeSet, sync::Arc};

use blockstore::{
    Durability, Fence, SECTOR, VirtualDisk as _,
    client::{Client, ClientConfig},
};
use bytes::Bytes;
use client::failure::Kind;
use fs::layout::geometry::SUPERBLOCK;
use lockservice::SessionId;

pub(super) use self::command::RunningRecovery;
use self::{command::Attempt, directory::CoordinatorDir};
use super::{OPERATOR_ADDR, Operator, RETRY_INTERVAL};
use crate::{
    runtime::rng::Rng,
    targets::{
        blocks::net::{COORDINATORS, Dialer},
        cluster::{
            check::{fenced, fsck},
            events,
            schedule::Schedule,
        },
    },
};

/// The longest time by which a survivor's state is out of date.
const MAX_SURVIVOR_LAG_MILLIS: u64 = 3000;
/// The longest time from the disaster to the start of the recovery. Old leases may still be valid.
const MAX_OUTAGE_MILLIS: u64 = 2500;
/// The longest time after which a recovery is killed.
const MAX_INTERRUPTION_MILLIS: u64 = 6000;

impl Operator {
    pub(super) async fn lose_and_recover_coordinators(&mut self, mut rng: Rng) {
        let member_index = rng.pick(COORDINATORS.len());
        let dir = self.act(move |it| CoordinatorDir::new(&mut it.servers, member_index)).await;
        let has_survivor = rng.chance(50);
        if has_survivor {
            self.act_until(|it| it.coordinators.are_intact()).await;
            let state = self.act(move |it| it.coordinators.state(&it.servers, member_index)).await;
            dir.write(state);
            self.world.clock.sleep(rng.millis(0, MAX_SURVIVOR_LAG_MILLIS)).await;
        }
        let old_sessions = self.act(Schedule::lose_coordinators).await;
        self.world.clock.sleep(rng.millis(0, MAX_OUTAGE_MILLIS)).await;

        self.recover(&mut rng, &dir, has_survivor).await;
        let state = dir.read();
        let recovered = old_sessions.clone();
        self.act(move |schedule| {
            schedule.check_replayed(&recovered);
            schedule.coordinators.restore(&mut rng, &mut schedule.servers, &state);
        })
        .await;

        if let Some(session) = old_sessions.last() {
            self.write_as_old_session(*session).await;
        }
        if has_survivor {
            self.count(events::RECOVERIES_FROM_SURVIVOR).await;
        } else {
            for server in self.servers().await {
                let domain = self.act(move |schedule| schedule.domains[&server].clone()).await;
                self.add(server, &domain).await;
            }
            self.count(events::RECOVERIES_FROM_BLOCKS).await;
        }
    }

    /// Repeats the command until it finishes. Some attempts end in a power loss of their machine.
    async fn recover(&self, rng: &mut Rng, dir: &CoordinatorDir, has_survivor: bool) {
        let clock = &self.world.clock;
        loop {
            let attempt = Attempt { dir: dir.clone(), has_survivor };
            let ended = self.act(|schedule| schedule.start_recovery(attempt)).await;
            let outcome = if rng.chance(30) {
                let deadline = clock.now() + rng.millis(0, MAX_INTERRUPTION_MILLIS);
                self.world.until(deadline, ended).await.ok()
            } else {
                Some(ended.await)
            };
            self.act(Schedule::kill_recovery).await;
            dir.lose_power(rng.between(0, 101));
            match outcome.map(|sent| sent.expect("the command reports its outcome")) {
                Some(Ok(())) => return,
                Some(Err(failure)) if failure.kind == Kind::Damage => {
                    return self.judge(fsck::NAME, Some(format!("{failure:#}"))).await;
                }
                Some(Err(failure)) => tracing::info!(?failure, "operator: cannot recover yet"),
                None => self.count(events::INTERRUPTED_RECOVERIES).await,
            }
            clock.sleep(RETRY_INTERVAL).await;
        }
    }

    /// Checks B4. The old mounts stop writing when their leases end, so they do not test the fence.
    async fn write_as_old_session(&self, session: SessionId) {
        let net = self.act(|schedule| schedule.servers.net.clone()).await;
        let dialer = Dialer { net, local: OPERATOR_ADDR, world: self.world.clone() };
        let config = ClientConfig::new(Fence(session.0));
        let opened = Client::open(&self.world, self.cluster.map.clone(), Arc::new(dialer), config);
        let Ok(disk) = opened.await else { return };
        let zeros = Bytes::from(vec![0; SECTOR as usize]);
        match disk.write(SUPERBLOCK, vec![zeros], Durability::Now).await {
            Ok(()) => {
                let violation = format!("{session:?} has written after a disaster recovery");
                self.judge(fenced::NAME, Some(violation)).await;
            }
            Err(blockstore::Error::Fenced(_)) => self.count(events::FENCED_OLD_SESSIONS).await,
            Err(error) => tracing::info!(?error, "operator: cannot test the fence"),
        }
    }
}

impl Schedule {
    /// Returns the sessions that had not ended.
    fn lose_coordinators(&mut self) -> BTreeSet<SessionId> {
        self.log(|| "the coordinators are lost".to_owned());
        self.recorder.lock().faults_end = u64::MAX;
        self.coordinators.lose_all(&mut self.servers);
        self.coordinators.known_sessions()
    }

    /// Records the replay of all journals, and checks Q2 for `sessions`.
    fn check_replayed(&self, sessions: &BTreeSet<SessionId>) {
        let quorums = self.observers.quorums.lock();
        let results = &mut self.observers.blocks.lock().results;
        results.last_replay = Some(self.now());
        sessions.iter().for_each(|session| quorums.recovered(results, session.0));
    }
}
