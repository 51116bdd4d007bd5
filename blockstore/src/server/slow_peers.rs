//! Detects peers that are alive but persistently slow, and reports them to the map.
//!
//! Each second, a server probes a few of the servers that share a chain with it. The latency of a
//! peer is the round trip plus the recent time of small syncs on its disk.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::future::join_all;

use super::{
    context::Context,
    map_session::{MAP_TIMEOUT, MapSession},
    peers::Peers,
    sync_latency::SyncLatency,
};
use crate::{
    ids::ServerId,
    protocol::{
        bulk::PRIORITY_HOP,
        link::{Member, Notice},
        request::{ServerReply, ServerRequest},
    },
};

const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The peers that are probed in each round, besides the suspects.
const PEERS_PER_ROUND: usize = 2;
/// Limit on the suspects. If more peers seem slow, this server is the likely cause.
const MAX_SUSPECTS: usize = 8;
/// A probe is slow above this latency, if it is also [`SLOW_FACTOR`] times that of the fastest peer
/// and of this server's own disk.
const SLOW_LATENCY: Duration = Duration::from_millis(200);
const SLOW_FACTOR: u32 = 8;
/// A slow probe adds one to a peer's score, and a fast one subtracts one. A peer is reported from
/// this score on.
const REPORT_SCORE: u32 = 20;

/// The scores of the peers whose probes were recently slow.
#[derive(Default)]
struct Suspects(BTreeMap<ServerId, u32>);

impl Suspects {
    /// Scores one round of probes. `own` is this server's sync latency. Returns the peers to report.
    fn judge(&mut self, own: Duration, round: &[(ServerId, Duration)]) -> Vec<ServerId> {
        let fastest = round.iter().map(|(_, latency)| *latency).min().unwrap_or_default();
        let limit = SLOW_LATENCY.max(fastest.max(own).saturating_mul(SLOW_FACTOR));
        let mut scores = BTreeMap::new();
        for (peer, latency) in round {
            let score = self.0.get(peer).copied().unwrap_or(0);
            let score = if *latency > limit { score + 1 } else { score.saturating_sub(1) };
            if score > 0 && scores.len() < MAX_SUSPECTS {
                scores.insert(*peer, score.min(REPORT_SCORE));
            }
        }
        self.0 = scores;
        self.0.iter().filter(|(_, score)| **score == REPORT_SCORE).map(|(peer, _)| *peer).collect()
    }
}

/// The task that probes the peers.
pub(super) struct PeerProber {
    context: Arc<Context>,
    peers: Arc<Peers>,
    map: Arc<MapSession>,
    sync_latency: Arc<SyncLatency>,
}

impl PeerProber {
    pub(super) fn new(
        context: &Arc<Context>,
        peers: &Arc<Peers>,
        map: &Arc<MapSession>,
        sync_latency: &Arc<SyncLatency>,
    ) -> Self {
        Self {
            context: Arc::clone(context),
            peers: Arc::clone(peers),
            map: Arc::clone(map),
            sync_latency: Arc::clone(sync_latency),
        }
    }

    /// Probes the peers in turn until the server stops.
    pub(super) async fn run(self) {
        let mut suspects = Suspects::default();
        let mut turn = self.context.server.0 as usize;
        while !self.context.lease.is_stopped() {
            self.context.world.clock.sleep(PROBE_INTERVAL).await;
            let mut partners =
                if self.context.lease.check().is_ok() { self.peers.partners() } else { Vec::new() };
            let count = partners.len().max(1);
            turn = (turn % count + PEERS_PER_ROUND) % count;
            partners.rotate_left(turn);
            let (slow, others): (Vec<_>, Vec<_>) =
                partners.iter().partition(|peer| suspects.0.contains_key(&peer.server));
            let peers = slow.into_iter().chain(others.into_iter().take(PEERS_PER_ROUND));
            let round = join_all(peers.map(|peer| self.probe(peer))).await;
            let round: Vec<_> = round.into_iter().flatten().collect();
            let now = self.context.world.clock.now();
            for peer in suspects.judge(self.sync_latency.current(now), &round) {
                // The next round repeats the report.
                let _ = self.map.notify(Notice::SlowPeer(peer), now + MAP_TIMEOUT).await;
            }
        }
    }

    /// Returns the latency of a peer; `None` if it refuses the probe.
    async fn probe(&self, peer: &Member) -> Option<(ServerId, Duration)> {
        let started = self.context.world.clock.now();
        let deadline = started + PROBE_INTERVAL;
        let reply = self.peers.call_at_hop(peer, PRIORITY_HOP, ServerRequest::Ping, deadline).await;
        let round_trip = self.context.world.clock.now().since(started);
        match reply {
            Ok(ServerReply::Latency(sync)) => Some((peer.server, round_trip.saturating_add(sync))),
            Ok(_) => None,
            Err(_) => Some((peer.server, Duration::MAX)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether peer 2 is reported within a minute, given the latencies in milliseconds in each round
    /// of this server's disk, peer 1 and peer 2.
    fn is_reported(latencies: impl Fn(u64) -> [u64; 3]) -> bool {
        let mut suspects = Suspects::default();
        (0..60).any(|round| {
            let [own, first, second] = latencies(round).map(Duration::from_millis);
            suspects.judge(own, &[(ServerId(1), first), (ServerId(2), second)]) == [ServerId(2)]
        })
    }

    #[test]
    fn only_a_persistent_outlier_is_reported() {
        assert!(is_reported(|_| [1, 1, 300]));
        assert!(is_reported(|round| [1, 1, if round % 4 == 0 { 1 } else { 300 }]));
        assert!(!is_reported(|round| [1, 1, if round < 15 { 900 } else { 1 }]), "a short stall");
        assert!(!is_reported(|_| [1, 1, 100]), "slower, but usable");
        assert!(!is_reported(|_| [1, 200, 300]), "all peers are slow");
        assert!(!is_reported(|_| [200, 1, 300]), "this server is as busy");
    }
}
