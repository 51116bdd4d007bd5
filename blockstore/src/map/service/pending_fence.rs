//! Fences a session at the leader, and waits until all block servers have confirmed that.

use std::collections::{BTreeMap, BTreeSet};

use world::Time;

use super::{LeaderState, MapServer, leases::Leases, local_map::View, monitor};
use crate::{
    disk::Fence,
    ids::{Incarnation, ServerId},
    map::{MapError, machine::Command},
    protocol::link::FenceWatermark,
};

/// For how many leases a fence that awaits confirmation is not pruned.
const CONFIRMATION_LEASES: u32 = 4;

/// A fence that awaits confirmation.
struct PendingFence {
    session: Fence,
    /// The version of the fence list that includes the fence.
    number: u64,
    /// The map version that all servers must have applied; zero until all have confirmed.
    map: u64,
    /// When this leader first saw the fence.
    since: Time,
}

/// What the requests for one pending fence share.
struct FenceProgress {
    /// When this leader first saw the fence. A retry does not restart the wait for a silent server.
    since: Time,
    /// The servers that have confirmed this fence ahead of an earlier one.
    confirmed_by: BTreeSet<(ServerId, Incarnation)>,
}

/// The fences that await confirmation.
#[derive(Default)]
pub(super) struct Fences(BTreeMap<Fence, FenceProgress>);

impl Fences {
    /// See [`crate::protocol::link::Notice::Fenced`]. The server repeats the notice, so it is dropped if
    /// no request waits for it.
    pub(super) fn confirm(&mut self, sender: (ServerId, Incarnation), session: Fence) {
        if let Some(progress) = self.0.get_mut(&session) {
            progress.confirmed_by.insert(sender);
        }
    }

    fn is_confirmed(&self, leases: &Leases, fence: &PendingFence, server: ServerId) -> bool {
        let Some(lease) = leases.servers.get(&server) else { return false };
        let has_sent_notice =
            |it: &FenceProgress| it.confirmed_by.contains(&(server, lease.incarnation));
        lease.known.map >= fence.map
            && (lease.confirmed >= fence.number
                || self.0.get(&fence.session).is_some_and(has_sent_notice))
    }

    /// Returns `None` once every active server has confirmed the fence. Otherwise returns the
    /// servers to expire now, and when to check again. Those servers get no further lease.
    fn pending(
        &self,
        leases: &mut Leases,
        view: View<'_>,
        fence: &PendingFence,
    ) -> Option<(Vec<(ServerId, Incarnation)>, Time)> {
        let (mut rows, mut all) = (Vec::new(), true);
        for id in view.map.active_servers() {
            let until = leases.of(view, id).until;
            let done = self.is_confirmed(leases, fence, id.0);
            all &= done;
            // Even a long-silent server gets one lease to confirm this fence.
            rows.push((id, if done { until } else { until.max(fence.since + view.lease) }));
        }
        if all {
            return None;
        }
        let wakeups = rows.iter().flat_map(|row| [row.1, row.1 + view.lease / 2]);
        let next = wakeups.filter(|wakeup| *wakeup > view.now).min().unwrap_or(Time::NEVER);
        Some((leases.expire(view, &rows), next))
    }

    /// Whether a caller waits for a fence that `watermark` covers. A server that received the fence and
    /// its pruning together would confirm it without waiting for the session's mutations.
    pub(super) fn await_confirmation(
        &mut self,
        View { now, lease, .. }: View<'_>,
        watermark: &FenceWatermark,
    ) -> bool {
        let timeout = lease * CONFIRMATION_LEASES;
        // A request that has timed out leaves its entry for a retry, which may never come.
        self.0.retain(|session, it| !watermark.covers(*session) || now.since(it.since) < timeout);
        self.0.keys().any(|session| watermark.covers(*session))
    }
}

impl MapServer {
    /// See [`crate::map::MapService::fence`].
    pub(super) async fn run_fence(&self, session: Fence, deadline: Time) -> Result<(), MapError> {
        self.check_leader(deadline).await?;
        let number = self.propose(&Command::Fence(session), deadline).await?;
        let new = FenceProgress { since: self.world.clock.now(), confirmed_by: BTreeSet::new() };
        let since = self.leader.lock().fences.0.entry(session).or_insert(new).since;
        let mut fence = PendingFence { session, number, map: 0, since };
        tracing::info!(session = session.0, number, "fencing a session at the block servers");
        loop {
            self.check_leader(deadline).await?;
            let pending = self.decide(|it, view| it.fences.pending(&mut it.leases, view, &fence));
            let Some((expired, next)) = pending else {
                if fence.map > 0 {
                    break;
                }
                // A server that expired or restarted may have left the session's write on only part
                // of a chain. All servers must learn of the new chain versions, so that none serves
                // before the resync.
                fence.map = self.map.read(|map| map.version);
                self.map.polls.broadcast(fence.map);
                continue;
            };
            if !expired.is_empty() {
                let expire = Command::Expire(expired);
                monitor::log_command(&expire);
                self.propose(&expire, deadline).await?;
            }
            let is_done = |leader: &LeaderState, (server, incarnation)| {
                leader.fences.is_confirmed(&leader.leases, &fence, server)
                    || self.map.check(server, incarnation).is_err()
            };
            self.wait_for_each(self.map.active_servers(), next.min(deadline), is_done).await?;
            if self.world.clock.now() >= deadline {
                return Err(MapError::Deadline);
            }
        }
        // The confirmations count only if this node is still the leader.
        self.map.log.barrier(deadline).await?;
        self.leader.lock().fences.0.remove(&session);
        Ok(())
    }
}
