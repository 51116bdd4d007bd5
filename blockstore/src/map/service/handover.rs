//! Removes a block server that stops from its chains, without waiting for its lease to end.
//!
//! That is safe once the server has stopped serving. It is only wise while each chain keeps a
//! majority of its copies: a removed replica no longer counts as a copy, so servers that stop
//! together must stay in their chains.

use std::time::Duration;

use world::Time;
use world::notes::{Topic, note};

use super::{
    MapServer,
    leases::{Leases, Stop},
    local_map::View,
};
use crate::{
    ids::{Incarnation, ServerId},
    map::{
        MapError,
        machine::{Command, Row},
    },
    protocol::link::{ReplicaState, Verdict},
};

/// How long the leader waits for other servers that stop at the same time.
const GATHER_TIME: Duration = Duration::from_millis(150);

/// Whether the chain of `row` can continue without `server`, now or after a pending backfill.
fn chain_can_spare(leases: &Leases, view: View<'_>, row: &Row, server: ServerId) -> Verdict {
    let is_running = |id: ServerId| id != server && leases.is_running(view, id);
    let members = || row.chain.iter().filter(|replica| is_running(replica.server));
    let serving = members().filter(|replica| replica.state == ReplicaState::Serving).count();
    let returning = row.spare.iter().filter(|spare| is_running(**spare)).count();
    let copies = usize::from(view.map.replication).min(row.chain.len() + row.spare.len());
    let needed = copies.div_ceil(2).max(1);
    if row.replica(server).is_none() || serving >= needed {
        Verdict::Accepted
    } else if members().count() + returning >= needed {
        Verdict::Pending
    } else {
        Verdict::Declined
    }
}

/// Whether all chains of `server` can continue without it.
pub(super) fn can_spare(leases: &Leases, view: View<'_>, server: ServerId) -> Verdict {
    let rows = view.index.rows(view.map, server);
    let verdicts: Vec<Verdict> =
        rows.map(|row| chain_can_spare(leases, view, row, server)).collect();
    let worst = [Verdict::Declined, Verdict::Pending].into_iter().find(|it| verdicts.contains(it));
    worst.unwrap_or(Verdict::Accepted)
}

/// Records that a server stops, and decides whether it hands over its chains.
pub(super) fn note_stop(
    leases: &mut Leases,
    view: View<'_>,
    sender: (ServerId, Incarnation),
    has_stopped: bool,
) -> Verdict {
    let new = Stop { since: view.now, is_accepted: false };
    let stop = *leases.of(view, sender).stop.get_or_insert(new);
    let verdict = match can_spare(leases, view, sender.0) {
        _ if stop.is_accepted => Verdict::Accepted,
        Verdict::Accepted if view.now.since(stop.since) < GATHER_TIME => Verdict::Pending,
        // A chain with a stopped member cannot backfill another one.
        Verdict::Pending if has_stopped => Verdict::Declined,
        verdict => verdict,
    };
    leases.of(view, sender).stop = Some(Stop { is_accepted: verdict == Verdict::Accepted, ..stop });
    verdict
}

impl MapServer {
    /// Expires an incarnation that has stopped serving, if its chains can continue.
    pub(super) async fn remove_stopped(
        &self,
        sender: (ServerId, Incarnation),
        deadline: Time,
    ) -> Result<Verdict, MapError> {
        let verdict =
            self.decide_for(sender, |it, view| note_stop(&mut it.leases, view, sender, true))?;
        if verdict == Verdict::Accepted {
            self.leader.lock().leases.revoke(&[sender]);
            self.propose(&Command::Expire(vec![sender]), deadline).await?;
            tracing::info!(server = %sender.0, "block server has stopped; its chains continue without it");
            note(Topic::Server, format!("block server {} has stopped", sender.0));
        }
        Ok(verdict)
    }
}
