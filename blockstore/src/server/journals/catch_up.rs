//! Fetches the last batches of journals that have stopped growing.
//!
//! A replica notices a missing batch when a later one arrives. None arrives from a client that is cut
//! off, and its session may be kept for a long time. Its last commits must not stay on only a write
//! quorum meanwhile.

use std::{sync::Arc, time::Duration};

use world::Time;

use super::{JournalFiles, Journals};
use crate::{
    protocol::{
        journal::{JournalId, JournalOp},
        link::Member,
        request::{Reply, Request},
    },
    timing::PEER_TIMEOUT,
};

/// The pause between two rounds. A journal is examined once it has not grown for a whole round.
const ROUND_INTERVAL: Duration = Duration::from_secs(5);

impl Journals {
    /// Starts a round if one is due. Called after each heartbeat.
    pub(in crate::server) fn catch_up(self: &Arc<Self>) {
        let Some(files) = self.files.clone() else { return };
        let mut next_round = self.next_catch_up.lock();
        if self.context.world.clock.now() < *next_round {
            return;
        }
        *next_round = Time::NEVER;
        drop(next_round);
        let this = Arc::clone(self);
        self.context.world.spawn("block-journal-catch-up", async move {
            let idle = files.table.lock().idle_replicas();
            let mut partners = this.peers.partners();
            for (id, servers) in idle {
                let mut unanswered = Vec::new();
                for peer in partners.iter().filter(|peer| servers.contains(&peer.server)) {
                    if !this.fetch_last_batches(&files, id, peer).await {
                        unanswered.push(peer.server);
                    }
                }
                partners.retain(|peer| !unanswered.contains(&peer.server));
            }
            *this.next_catch_up.lock() = this.context.world.clock.now() + ROUND_INTERVAL;
        });
    }

    /// Returns `false` if `peer` has not answered.
    async fn fetch_last_batches(
        &self,
        files: &Arc<JournalFiles>,
        id: JournalId,
        peer: &Member,
    ) -> bool {
        loop {
            let Some(from) = files.table.lock().complete_until(id) else { return true };
            let read = Request::Journal(id, JournalOp::Read { from, by: self.context.server });
            let deadline = self.context.world.clock.now() + PEER_TIMEOUT;
            let (batches, copied) = match self.peers.call(peer, read, deadline).await {
                Ok(Reply::Batches { batches, copied, .. }) if !batches.is_empty() => {
                    (batches, copied)
                }
                reply => return reply.is_ok(),
            };
            let (number, has_advanced) = {
                let mut table = files.table.lock();
                // A recovery may have read this replica already.
                if self.fences.contains(id.session) {
                    return true;
                }
                (table.add_missing(id, batches, copied), table.complete_until(id) > Some(from))
            };
            self.context.metrics.journal_repairs.add(u64::from(has_advanced));
            if self.sync(files, number).await.is_err() || !has_advanced {
                return true;
            }
        }
    }
}
