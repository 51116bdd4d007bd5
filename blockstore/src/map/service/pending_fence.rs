//! Fences a session at the leader, and waits until all block servers have confirmed that.

use std::collections::BTreeSet;

use world::Time;

use super::{LeaderState, MapServer, leases::FenceProgress, monitor};
use crate::{
    disk::Fence,
    ids::{Incarnation, ServerId},
    map::{MapError, machine::Command},
    protocol::link::Verdict,
};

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

impl PendingFence {
    fn is_confirmed(&self, leader: &LeaderState, server: ServerId) -> bool {
        let Some(lease) = leader.servers.get(&server) else { return false };
        let has_sent_notice =
            |it: &FenceProgress| it.confirmed_by.contains(&(server, lease.incarnation));
        lease.known.map >= self.map
            && (lease.confirmed >= self.number
                || leader.fences.get(&self.session).is_some_and(has_sent_notice))
    }
}

impl MapServer {
    /// See [`crate::map::MapService::fence_and_flush`].
    pub(super) async fn run_fence(&self, session: Fence, deadline: Time) -> Result<bool, MapError> {
        self.check_leader(deadline).await?;
        let number = self.propose(&Command::Fence(session), deadline).await?;
        let new = FenceProgress { since: self.world.clock.now(), confirmed_by: BTreeSet::new() };
        let since = self.leader.lock().fences.entry(session).or_insert(new).since;
        let mut fence = PendingFence { session, number, map: 0, since };
        tracing::info!(session = session.0, number, "fencing a session at the block servers");
        loop {
            self.check_leader(deadline).await?;
            let Some((expired, next)) = self.pending(&fence) else {
                if fence.map > 0 {
                    break;
                }
                // A server that expired or restarted may have left the session's write on only part
                // of a chain. All servers must learn of the new chain versions, so that none serves
                // before the resync.
                fence.map = self.with_map(|map| map.version);
                self.polls.broadcast(fence.map);
                continue;
            };
            if !expired.is_empty() {
                let expire = Command::Expire(expired);
                monitor::log_command(&expire);
                self.propose(&expire, deadline).await?;
            }
            let is_done = |leader: &LeaderState, (server, incarnation)| {
                fence.is_confirmed(leader, server) || self.check(server, incarnation).is_err()
            };
            self.wait_for_each(self.active_servers(), next.min(deadline), is_done).await?;
            if self.world.clock.now() >= deadline {
                return Err(MapError::Deadline);
            }
        }
        // The confirmations count only if this node is still the leader.
        self.log.barrier(deadline).await?;
        let mut leader = self.leader.lock();
        leader.fences.remove(&session);
        let flushes = |(server, _)| leader.servers.get(&server).is_some_and(|it| it.knows_epochs);
        Ok(self.active_servers().into_iter().all(flushes))
    }

    /// See [`crate::protocol::link::Notice::Fenced`]. The server repeats the notice, so it is dropped if
    /// no request waits for it.
    pub(super) fn confirm_one_fence(
        &self,
        sender: (ServerId, Incarnation),
        session: Fence,
    ) -> Result<Verdict, MapError> {
        self.check(sender.0, sender.1)?;
        if let Some(progress) = self.leader.lock().fences.get_mut(&session) {
            progress.confirmed_by.insert(sender);
        }
        self.reports_changed.send_modify(|count| *count += 1);
        Ok(Verdict::Accepted)
    }

    /// Returns `None` once every active server has confirmed the fence. Otherwise returns the
    /// servers to expire now, and when to check again. Those servers get no further lease.
    fn pending(&self, fence: &PendingFence) -> Option<(Vec<(ServerId, Incarnation)>, Time)> {
        let (now, lease) = (self.world.clock.now(), self.config.lease);
        let mut leader = self.leader.lock();
        let active = self.active_servers();
        let (mut rows, mut all) = (Vec::new(), true);
        for (server, incarnation) in active {
            let row = *leader.lease_mut(server, incarnation, now + lease);
            let done = fence.is_confirmed(&leader, server);
            all &= done;
            // Even a long-silent server gets one lease to confirm this fence.
            let until = if done { row.until } else { row.until.max(fence.since + lease) };
            rows.push(((server, incarnation), until));
        }
        let wakeups = rows.iter().flat_map(|row| [row.1, row.1 + lease / 2]);
        let next = wakeups.filter(|wakeup| *wakeup > now).min().unwrap_or(Time::NEVER);
        if all {
            return None;
        }
        let expired = monitor::to_expire(&rows, now, lease);
        leader.revoke(&expired);
        Some((expired, next))
    }
}
