//! Flushes. A flush waits until all earlier mutations are answered, and then sends one request to
//! each server for all its unflushed groups.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures_util::future::join_all;
use world::{Address, Time};

use super::{
    Inner, count,
    detach::Driven,
    group_state::{Cover, Lane, Lanes},
};
use crate::{
    error::Error,
    ids::{ChainVersion, Group, ServerId},
    protocol::{
        link::Chain,
        message::{Refusal, Reply, Request},
    },
};

/// Timeout of one attempt. A server may have much to write.
const ATTEMPT: Duration = Duration::from_secs(30);

/// The groups to flush on one server.
struct Share {
    address: Address,
    groups: Vec<(Group, ChainVersion)>,
}

impl Inner {
    /// Makes all mutations issued before the call durable.
    pub(super) async fn flush(self: &Arc<Self>) -> Result<(), Error> {
        let deadline = self.deadline();
        while !self.flush_lanes(&self.lanes(), deadline).await? {
            // The groups were split; start over with the new table.
            self.pause(0).await;
        }
        Ok(())
    }

    /// Makes all groups durable, including the writes of other clients.
    pub(super) async fn flush_all(self: &Arc<Self>) -> Result<(), Error> {
        let deadline = self.deadline();
        let mut lanes = self.lanes();
        let mut open: BTreeSet<Group> = lanes.all.iter().map(|lane| lane.group).collect();
        let mut tries = 0;
        while let Some(first) = open.first() {
            if self.world.clock.now() >= deadline {
                return Err(self.stalled(lanes.of(*first)).await);
            }
            match self.ready_chains(&lanes, open.iter(), deadline).await? {
                Some(chains) => {
                    for (group, _) in self.flush_once(&lanes, &chains, deadline).await {
                        open.remove(&group);
                    }
                }
                // The groups were split; start over.
                None => {
                    lanes = self.lanes();
                    open = lanes.all.iter().map(|lane| lane.group).collect();
                }
            }
            if !open.is_empty() {
                self.pause(tries).await;
                tries += 1;
            }
        }
        Ok(())
    }

    /// Flushes the mutations issued in `table`. Returns `false` if the groups were split meanwhile.
    async fn flush_lanes(self: &Arc<Self>, lanes: &Lanes, deadline: Time) -> Result<bool, Error> {
        let mut open: BTreeMap<Group, Cover> = BTreeMap::new();
        for lane in &lanes.all {
            if let Some(cover) = lane.memory.lock().unflushed() {
                open.insert(lane.group, cover);
            }
        }
        count(&self.counts.flushes, open.len() as u64);
        let concerned: Vec<&Lane> = open.keys().map(|group| &**lanes.of(*group)).collect();
        let mut tries = 0;
        loop {
            for (group, cover) in &open {
                self.wait_for_answers(lanes.of(*group), cover.upto, deadline).await?;
            }
            self.not_lost(&concerned)?;
            // Skip groups that a concurrent flush or durable write has covered.
            open.retain(|group, cover| lanes.of(*group).memory.lock().left(cover));
            // A split empties the old trackers, which then look flushed. The view is replaced
            // first, so this check detects that case.
            if self.charts.newest().bits != lanes.bits {
                return Ok(false);
            }
            let Some((&first, _)) = open.first_key_value() else {
                return self.not_lost(&concerned).map(|()| true);
            };
            let Some(chains) = self.ready_chains(lanes, open.keys(), deadline).await? else {
                return Ok(false);
            };
            for (group, cover) in &mut open {
                cover.acks = lanes.of(*group).memory.lock().acks();
            }
            let flushed = self.flush_once(lanes, &chains, deadline).await;
            for (group, versions) in flushed {
                let Some(mut cover) = open.remove(&group) else { continue };
                let mut memory = lanes.of(group).memory.lock();
                self.kept.fetch_sub(memory.flushed(cover, versions), Ordering::Relaxed);
                if memory.left(&mut cover) {
                    open.insert(group, cover);
                }
            }
            if open.is_empty() {
                continue;
            }
            if self.world.clock.now() >= deadline {
                return Err(self.stalled(lanes.of(first)).await);
            }
            self.pause(tries).await;
            tries += 1;
        }
    }

    /// Fails if the session is fenced, or if a chain lost acknowledged writes that could not be
    /// replayed.
    fn not_lost(&self, lanes: &[&Lane]) -> Result<(), Error> {
        if self.fenced.load(Ordering::Relaxed) {
            return Err(Error::Fenced(self.config.session.0));
        }
        let failed = |lane: &&Lane| lane.memory.lock().failed.clone();
        lanes.iter().find_map(failed).map_or(Ok(()), Err)
    }

    /// Waits until all of the group's mutations up to `upto` are answered.
    async fn wait_for_answers(&self, lane: &Lane, upto: u64, deadline: Time) -> Result<(), Error> {
        loop {
            let answered = lane.answered.notified();
            futures_util::pin_mut!(answered);
            answered.as_mut().enable();
            if !lane.memory.lock().unanswered(upto) {
                return Ok(());
            }
            if self.world.until(deadline, answered).await.is_err() {
                return Err(self.stalled(lane).await);
            }
        }
    }

    /// Returns the chains of `groups` after any necessary replay, or `None` if the groups were
    /// split.
    async fn ready_chains(
        self: &Arc<Self>,
        lanes: &Lanes,
        groups: impl Iterator<Item = &Group>,
        deadline: Time,
    ) -> Result<Option<Vec<Chain>>, Error> {
        let ready = groups.map(|group| async move {
            let lane = lanes.of(*group);
            match self.world.until(deadline, self.ready(lane)).await {
                Ok(ready) => ready,
                Err(_) => Err(self.stalled(lane).await),
            }
        });
        join_all(ready).await.into_iter().collect()
    }

    /// Sends one flush to each server. Returns the groups that all members flushed, each with the
    /// first and last chain version that the flush covers.
    async fn flush_once(
        &self,
        lanes: &Lanes,
        chains: &[Chain],
        deadline: Time,
    ) -> Vec<(Group, (ChainVersion, ChainVersion))> {
        let mut shares: BTreeMap<ServerId, Share> = BTreeMap::new();
        for chain in chains {
            for member in chain.serving() {
                let share = shares.entry(member.server).or_insert_with(|| Share {
                    address: member.address.clone(),
                    groups: Vec::new(),
                });
                share.groups.push((chain.group, chain.version));
            }
        }
        let asked = shares.into_iter().map(|(server, share)| async move {
            let service = self.service(server, &share.address);
            let request = Request::Flush { groups: share.groups.clone() };
            let limit = deadline.min(self.world.clock.now() + ATTEMPT);
            let call = Driven::new(&self.world, async move { service.call(request, limit).await });
            let trouble = match self.world.until(limit, call).await {
                Ok(Ok(Reply::Done { .. })) => return Vec::new(),
                Ok(Ok(Reply::Refused(Refusal::Waiting(other) | Refusal::Stopped(other)))) => other,
                Ok(Ok(Reply::Refused(Refusal::Stale(newer)))) => {
                    // The reply does not name the stale group. A needless map query is harmless.
                    share.groups.iter().for_each(|(group, _)| self.heard(lanes.of(*group), newer));
                    server
                }
                _ => server,
            };
            for (group, _) in &share.groups {
                lanes.of(*group).memory.lock().trouble = Some(trouble);
            }
            share.groups
        });
        let failed: Vec<_> = join_all(asked).await.into_iter().flatten().collect();
        let done = chains.iter().filter(|chain| !failed.contains(&(chain.group, chain.version)));
        done.map(|chain| (chain.group, (chain.intact, chain.version))).collect()
    }
}
