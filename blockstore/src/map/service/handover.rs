//! Removes a block server that stops from its chains, without waiting for its lease to end.
//!
//! That is safe once the server has stopped serving. It is only wise while each chain keeps a
//! majority of its copies: a removed replica no longer counts as a copy, so servers that stop
//! together must stay in their chains.

use std::time::Duration;

use world::Time;

use super::{LeaderState, MapServer, leases::Stop};
use crate::{
    ids::{Incarnation, ServerId},
    map::{
        Map, MapError,
        machine::{Command, Row},
    },
    protocol::link::{ReplicaState, Verdict},
};

/// How long the leader waits for other servers that stop at the same time.
const GATHER_TIME: Duration = Duration::from_millis(150);

impl LeaderState {
    /// Whether the chain of `row` can continue without `server`, now or after a pending backfill.
    fn can_spare(&self, map: &Map, row: &Row, server: ServerId, now: Time) -> Verdict {
        let is_running = |id: ServerId| id != server && self.is_running(map, id, now);
        let members = || row.chain.iter().filter(|replica| is_running(replica.server));
        let serving = members().filter(|replica| replica.state == ReplicaState::Serving).count();
        let returning = row.spare.iter().filter(|spare| is_running(**spare)).count();
        let copies = usize::from(map.replication).min(row.chain.len() + row.spare.len());
        let needed = copies.div_ceil(2).max(1);
        if row.replica(server).is_none() || serving >= needed {
            Verdict::Accepted
        } else if members().count() + returning >= needed {
            Verdict::Pending
        } else {
            Verdict::Declined
        }
    }
}

impl MapServer {
    /// Whether all chains of `server` can continue without it.
    pub(super) fn can_spare(&self, leader: &LeaderState, server: ServerId) -> Verdict {
        let now = self.world.clock.now();
        let verdicts: Vec<Verdict> = self.with_index(|map, index| {
            index.rows(map, server).map(|row| leader.can_spare(map, row, server, now)).collect()
        });
        let worst =
            [Verdict::Declined, Verdict::Pending].into_iter().find(|it| verdicts.contains(it));
        worst.unwrap_or(Verdict::Accepted)
    }

    /// Records that a server stops, and decides whether it hands over its chains.
    pub(super) fn decide_handover(
        &self,
        (server, incarnation): (ServerId, Incarnation),
        has_stopped: bool,
    ) -> Result<Verdict, MapError> {
        self.check(server, incarnation)?;
        let now = self.world.clock.now();
        let mut leader = self.leader.lock();
        let lease = leader.lease_mut(server, incarnation, now + self.config.lease);
        let stop = *lease.stop.get_or_insert(Stop { since: now, is_accepted: false });
        let verdict = match self.can_spare(&leader, server) {
            _ if stop.is_accepted => Verdict::Accepted,
            Verdict::Accepted if now.since(stop.since) < GATHER_TIME => Verdict::Pending,
            // A chain with a stopped member cannot backfill another one.
            Verdict::Pending if has_stopped => Verdict::Declined,
            verdict => verdict,
        };
        let is_accepted = verdict == Verdict::Accepted;
        leader.lease_mut(server, incarnation, now).stop = Some(Stop { is_accepted, ..stop });
        Ok(verdict)
    }

    /// Expires an incarnation that has stopped serving, if its chains can continue.
    pub(super) async fn remove_stopped(
        &self,
        sender: (ServerId, Incarnation),
        deadline: Time,
    ) -> Result<Verdict, MapError> {
        let verdict = self.decide_handover(sender, true)?;
        if verdict == Verdict::Accepted {
            self.leader.lock().revoke(&[sender]);
            self.propose(&Command::Expire(vec![sender]), deadline).await?;
            tracing::info!(server = %sender.0, "block server has stopped; its chains continue without it");
        }
        Ok(verdict)
    }
}
