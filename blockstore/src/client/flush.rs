//! Flushes. A flush waits until all earlier mutations are answered, and then sends one request to
//! each server for all its unflushed groups.

use std::{
    collections::BTreeMap,
    pin::pin,
    sync::{Arc, atomic::Ordering},
};

use futures_util::future::{Either, join_all, select};
use world::{Address, Time};

use super::{
    ClientCore,
    detach::DetachOnDrop,
    group_state::{FlushTarget, GroupState, GroupTable},
    increment,
};
use crate::{
    error::Error,
    flow::Direction,
    ids::{ChainVersion, Group, ServerId},
    protocol::{
        link::Chain,
        message::Refusal,
        request::{MemberRequest, Reply, Request},
    },
    timing::FLUSH_ATTEMPT_TIMEOUT,
};

/// The groups to flush on one server.
struct ServerFlush {
    address: Address,
    groups: Vec<(Group, ChainVersion)>,
}

impl ClientCore {
    /// Makes all mutations issued before the call durable.
    pub(super) async fn flush(self: &Arc<Self>) -> Result<(), Error> {
        let deadline = self.deadline();
        while !self.flush_table(&self.table(), deadline).await? {
            // The groups were split; start over with the new table.
            self.backoff(0).await;
        }
        Ok(())
    }

    /// Flushes the mutations issued in `table`. Returns `false` if the groups were split meanwhile.
    async fn flush_table(
        self: &Arc<Self>,
        table: &GroupTable,
        mut deadline: Time,
    ) -> Result<bool, Error> {
        let mut pending: BTreeMap<Group, FlushTarget> = BTreeMap::new();
        let candidates: Vec<_> = self.unflushed.lock().iter().copied().collect();
        for (bits, group) in candidates.into_iter().filter(|(bits, _)| *bits == table.bits) {
            let tracker = table.of(group).tracker.lock();
            match tracker.unflushed() {
                Some(target) => drop(pending.insert(group, target)),
                None => drop(self.unflushed.lock().remove(&(bits, group))),
            }
        }
        increment(&self.counters.flushes, pending.len() as u64);
        let affected: Vec<&GroupState> = pending.keys().map(|group| &**table.of(*group)).collect();
        let mut retries = 0;
        loop {
            for (group, target) in &pending {
                deadline = self.wait_for_replies(table.of(*group), target.upto, deadline).await?;
            }
            self.check_no_loss(&affected)?;
            // Skip groups that a concurrent flush or durable write has covered.
            pending.retain(|group, target| table.of(*group).tracker.lock().has_unflushed(target));
            // A split empties the old trackers, which then look flushed. The view is replaced
            // first, so this check detects that case.
            if self.map_cache.newest().bits != table.bits {
                return Ok(false);
            }
            let Some((&first, _)) = pending.first_key_value() else {
                return self.check_no_loss(&affected).map(|()| true);
            };
            let Some(chains) = self.ready_chains(table, pending.keys(), deadline).await? else {
                return Ok(false);
            };
            for (group, target) in &mut pending {
                target.acks = table.of(*group).tracker.lock().acks();
            }
            let flushed = self.flush_once(table, &chains, deadline).await;
            for (group, versions) in flushed {
                let Some(mut target) = pending.remove(&group) else { continue };
                let mut tracker = table.of(group).tracker.lock();
                self.retained.fetch_sub(tracker.flushed(target, versions), Ordering::Relaxed);
                if tracker.has_unflushed(&mut target) {
                    pending.insert(group, target);
                }
            }
            if pending.is_empty() {
                continue;
            }
            if self.world.clock.now() >= deadline {
                return Err(self.stalled(table.of(first)).await);
            }
            self.backoff(retries).await;
            retries += 1;
        }
    }

    /// Fails if the session is fenced, or if a chain lost acknowledged writes that could not be
    /// replayed.
    fn check_no_loss(&self, groups: &[&GroupState]) -> Result<(), Error> {
        if self.fenced.load(Ordering::Relaxed) {
            return Err(Error::Fenced(self.config.session.0));
        }
        let failed = |state: &&GroupState| state.tracker.lock().failed.clone();
        groups.iter().find_map(failed).map_or(Ok(()), Err)
    }

    /// Waits until all of the group's mutations up to `upto` are answered. Returns the deadline, which
    /// their progress extends.
    async fn wait_for_replies(
        &self,
        state: &GroupState,
        upto: u64,
        mut deadline: Time,
    ) -> Result<Time, Error> {
        loop {
            deadline = self.extend(deadline, state, Direction::Write);
            let answered = state.answered.notified();
            futures_util::pin_mut!(answered);
            answered.as_mut().enable();
            if !state.tracker.lock().unanswered(upto) {
                return Ok(deadline);
            }
            if self.world.until(deadline, answered).await.is_err() {
                return Err(self.stalled(state).await);
            }
        }
    }

    /// Returns the chains of `groups` after any necessary replay, or `None` if the groups were
    /// split.
    async fn ready_chains(
        self: &Arc<Self>,
        table: &GroupTable,
        groups: impl Iterator<Item = &Group>,
        deadline: Time,
    ) -> Result<Option<Vec<Chain>>, Error> {
        let ready = groups.map(|group| async move {
            let state = table.of(*group);
            match self.world.until(deadline, self.ready(state)).await {
                Ok(ready) => ready,
                Err(_) => Err(self.stalled(state).await),
            }
        });
        join_all(ready).await.into_iter().collect()
    }

    /// Sends one flush to each server. Returns the groups that all members flushed, each with the
    /// first and last chain version that the flush covers.
    async fn flush_once(
        &self,
        table: &GroupTable,
        chains: &[Chain],
        deadline: Time,
    ) -> Vec<(Group, (ChainVersion, ChainVersion))> {
        let mut batches: BTreeMap<ServerId, ServerFlush> = BTreeMap::new();
        for chain in chains {
            for member in chain.serving() {
                let batch = batches.entry(member.server).or_insert_with(|| ServerFlush {
                    address: member.address.clone(),
                    groups: Vec::new(),
                });
                batch.groups.push((chain.group, chain.version));
            }
        }
        let requests = batches.into_iter().map(|(server, batch)| async move {
            let service = self.service(server, &batch.address);
            let request = Request::Member(MemberRequest::Flush { groups: batch.groups.clone() });
            let limit = deadline.min(self.world.clock.now() + FLUSH_ATTEMPT_TIMEOUT);
            let call =
                DetachOnDrop::new(&self.world, async move { service.call(request, limit).await });
            // A machine that has died never replies, and the new chain may not include it.
            let outdated = pin!(self.map_cache.until(|view| {
                let mut groups = batch.groups.iter();
                groups.any(|(group, version)| Self::is_outdated(view, table.of(*group), *version))
            }));
            let reply = match self.world.until(limit, select(call, outdated)).await {
                Ok(Either::Left((reply, _))) => reply.ok(),
                Ok(Either::Right(_)) | Err(_) => None,
            };
            let blocked_by = match reply {
                Some(Reply::Done { .. }) => return Vec::new(),
                Some(Reply::Refused(Refusal::Waiting(other) | Refusal::Stopped(other))) => other,
                Some(Reply::Refused(Refusal::Stale(newer))) => {
                    // The reply does not name the stale group. A needless map query is harmless.
                    batch
                        .groups
                        .iter()
                        .for_each(|(group, _)| self.note_chain_version(table.of(*group), newer));
                    server
                }
                _ => server,
            };
            for (group, _) in &batch.groups {
                table.of(*group).tracker.lock().blocked_by = Some(blocked_by);
            }
            batch.groups.clone()
        });
        let failed: Vec<_> = join_all(requests).await.into_iter().flatten().collect();
        let done = chains.iter().filter(|chain| !failed.contains(&(chain.group, chain.version)));
        done.map(|chain| (chain.group, (chain.intact, chain.version))).collect()
    }
}
