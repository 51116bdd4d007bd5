//! Detects peers that are alive but slow or stalled, and reports them to the map.
//!
//! Each second, a server probes a few of the servers that share a chain with it. The latency of a
//! peer is the round trip plus the recent time of small syncs on its disk. So one number covers the
//! path, the process and the disk. It is judged only against that of others, because overload slows
//! all of them.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::future::join_all;
use parking_lot::Mutex;
use world::Time;

use super::{
    context::Context,
    map_session::{MAP_TIMEOUT, MapSession},
    peers::Peers,
    sync_latency::{STALL_LATENCY, SyncLatency},
};
use crate::{
    bug::Bug,
    ids::ServerId,
    protocol::{
        bulk::PRIORITY_HOP,
        link::{Member, Notice, Verdict},
        request::{Reply, Request},
    },
};

const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The peers that are probed in each round, besides the suspects.
const PEERS_PER_ROUND: usize = 2;
/// Limit on the suspects. If more peers seem slow, this server is the likely cause.
const MAX_SUSPECTS: usize = 64;
/// A probe is slow above this latency, if it is also [`SLOW_FACTOR`] times that of the fastest other
/// peer and of this server's own disk.
const SLOW_LATENCY: Duration = Duration::from_millis(200);
const SLOW_FACTOR: u32 = 8;
/// A peer is reported once its slow rounds have lasted this much longer than its fast ones.
const REPORT_SLOW_AFTER: Duration = Duration::from_secs(18);
/// The same for a peer that has been stalled in every round.
const REPORT_STALL_AFTER: Duration = Duration::from_secs(6);
/// Probes are padded for this long after a write. An idle cluster sends only small ones.
const PADDED_PERIOD: Duration = Duration::from_secs(30);
/// The latency of a probe that has failed or timed out.
const NO_ANSWER: Duration = Duration::MAX;

#[derive(Clone, Copy, Default)]
struct Score {
    slow: Duration,
    stalled: Duration,
}

/// The scores of the peers whose probes were recently slow.
#[derive(Default)]
struct Suspects(BTreeMap<ServerId, Score>);

impl Suspects {
    /// Scores one round of probes. `own` is this server's sync latency. Returns the peers to report.
    fn judge(
        &mut self,
        own: Duration,
        round: &[(ServerId, Duration)],
        length: Duration,
    ) -> Vec<(ServerId, Notice)> {
        let before = std::mem::take(&mut self.0);
        let mut reports = Vec::new();
        for &(peer, latency) in round {
            let others = round.iter().filter(|(other, _)| *other != peer);
            let fastest = others.map(|(_, latency)| *latency).min().unwrap_or_default();
            let is_slow = latency > SLOW_LATENCY.max(fastest.max(own).saturating_mul(SLOW_FACTOR));
            let Score { slow, stalled } = before.get(&peer).copied().unwrap_or_default();
            let slow = if is_slow { slow + length } else { slow.saturating_sub(length) };
            let is_stalled = is_slow && latency >= STALL_LATENCY;
            let stalled = if is_stalled { stalled + length } else { Duration::ZERO };
            // A link that stalls under load is merely slow once its server is excluded.
            let slow = if stalled >= REPORT_STALL_AFTER { REPORT_SLOW_AFTER } else { slow };
            if slow.is_zero() || self.0.len() == MAX_SUSPECTS {
                continue;
            }
            self.0.insert(peer, Score { slow: slow.min(REPORT_SLOW_AFTER), stalled });
            if stalled >= REPORT_STALL_AFTER && latency == NO_ANSWER {
                reports.push((peer, Notice::UnreachablePeer(peer)));
            } else if stalled >= REPORT_STALL_AFTER {
                reports.push((peer, Notice::StalledPeer(peer)));
            } else if slow >= REPORT_SLOW_AFTER {
                reports.push((peer, Notice::SlowPeer(peer)));
            }
        }
        reports
    }

    fn contains(&self, peer: &Member) -> bool {
        self.0.contains_key(&peer.server)
    }
}

/// The task that probes the peers.
pub(super) struct PeerProber {
    context: Arc<Context>,
    peers: Arc<Peers>,
    map: Arc<MapSession>,
    sync_latency: Arc<SyncLatency>,
    padded_until: Mutex<Time>,
}

impl PeerProber {
    pub(super) fn new(
        context: &Arc<Context>,
        peers: &Arc<Peers>,
        map: &Arc<MapSession>,
        sync_latency: &Arc<SyncLatency>,
    ) -> Arc<Self> {
        Arc::new(Self {
            context: Arc::clone(context),
            peers: Arc::clone(peers),
            map: Arc::clone(map),
            sync_latency: Arc::clone(sync_latency),
            padded_until: Mutex::default(),
        })
    }

    pub(super) fn note_write(&self, now: Time) {
        *self.padded_until.lock() = now + PADDED_PERIOD;
    }

    /// Probes the peers in turn until the server stops.
    pub(super) async fn run(self: Arc<Self>) {
        let clock = &self.context.world.clock;
        let mut suspects = Suspects::default();
        // The map keeps these out of their chains for as long as they are reported.
        let mut excluded = BTreeMap::<ServerId, Member>::new();
        let mut turn = self.context.server.0 as usize;
        while !self.context.lease.is_stopped() {
            clock.sleep(PROBE_INTERVAL).await;
            let started = clock.now();
            let peers = self.next_round(&mut turn, &suspects, &excluded);
            let is_busy = started < *self.padded_until.lock();
            let probes =
                peers.values().map(|peer| self.probe(peer, is_busy || suspects.contains(peer)));
            let round: Vec<_> = join_all(probes).await.into_iter().flatten().collect();
            let now = clock.now();
            let length = PROBE_INTERVAL + now.since(started).min(STALL_LATENCY);
            for (peer, notice) in suspects.judge(self.sync_latency.current(now), &round, length) {
                // The next round repeats the report.
                if self.map.notify(notice, now + MAP_TIMEOUT).await == Ok(Verdict::Declined) {
                    excluded.remove(&peer);
                } else {
                    excluded.insert(peer, peers[&peer].clone());
                }
            }
            excluded.retain(|_, peer| suspects.contains(peer));
        }
    }

    /// The suspects, and the other peers whose turn has come.
    fn next_round(
        &self,
        turn: &mut usize,
        suspects: &Suspects,
        excluded: &BTreeMap<ServerId, Member>,
    ) -> BTreeMap<ServerId, Member> {
        let mut partners =
            if self.context.lease.check().is_ok() { self.peers.partners() } else { Vec::new() };
        let count = partners.len().max(1);
        *turn = (*turn % count + PEERS_PER_ROUND) % count;
        partners.rotate_left(*turn);
        let (slow, others): (Vec<_>, Vec<_>) =
            partners.iter().partition(|it| suspects.contains(it));
        let peers = excluded.values().chain(slow).chain(others.into_iter().take(PEERS_PER_ROUND));
        peers.map(|peer| (peer.server, peer.clone())).collect()
    }

    /// Returns the latency of a peer; `None` if it refuses the probe.
    async fn probe(&self, peer: &Member, is_padded: bool) -> Option<(ServerId, Duration)> {
        let started = self.context.world.clock.now();
        let is_padded = is_padded && !Bug::ProbeWithSmallPackets.is_enabled();
        let ping = Request::Ping { is_padded };
        let deadline = started + STALL_LATENCY;
        let reply = self.peers.call_at_hop(peer, PRIORITY_HOP, ping, deadline);
        // A probe that is still on its way has failed too.
        let reply = self.context.world.until(deadline, reply).await;
        let round_trip = self.context.world.clock.now().since(started);
        match reply {
            Ok(Ok(Reply::Latency { sync, .. })) => {
                Some((peer.server, round_trip.saturating_add(sync)))
            }
            Ok(Ok(_)) => None,
            Ok(Err(_)) | Err(_) => Some((peer.server, NO_ANSWER)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SLOW: Option<Notice> = Some(Notice::SlowPeer(ServerId(2)));

    /// The first report within a minute, given the latencies in milliseconds in each round of this
    /// server's disk, peer 1 and peer 2.
    fn first_report(latencies: impl Fn(u64) -> [u64; 3]) -> Option<Notice> {
        let mut suspects = Suspects::default();
        (0..60).find_map(|round| {
            let [own, first, second] = latencies(round).map(Duration::from_millis);
            let round = [(ServerId(1), first), (ServerId(2), second)];
            suspects.judge(own, &round, PROBE_INTERVAL).pop().map(|(_, notice)| notice)
        })
    }

    #[test]
    fn only_a_persistent_outlier_is_reported() {
        assert_eq!(first_report(|_| [1, 1, 300]), SLOW);
        assert_eq!(first_report(|round| [1, 1, if round % 4 == 0 { 1 } else { 300 }]), SLOW);
        assert_eq!(
            first_report(|round| [1, 1, if round < 15 { 900 } else { 1 }]),
            None,
            "not for long"
        );
        assert_eq!(first_report(|_| [1, 1, 100]), None, "slower, but usable");
        assert_eq!(first_report(|_| [1, 200, 300]), None, "all peers are slow");
        assert_eq!(first_report(|_| [200, 1, 300]), None, "this server is as busy");
    }

    #[test]
    fn stalled_peer_stays_reported_while_it_is_slow() {
        let mut suspects = Suspects::default();
        let mut judge = |latency| {
            let round = [(ServerId(1), Duration::ZERO), (ServerId(2), latency)];
            suspects.judge(Duration::ZERO, &round, REPORT_STALL_AFTER).pop().map(|it| it.1)
        };
        assert_eq!(judge(NO_ANSWER), Some(Notice::UnreachablePeer(ServerId(2))));
        assert_eq!(judge(2 * SLOW_LATENCY), SLOW);
        assert_eq!(judge(Duration::ZERO), None);
    }

    #[test]
    fn stall_is_reported_only_while_the_others_make_progress() {
        let stalled = Some(Notice::StalledPeer(ServerId(2)));
        assert_eq!(first_report(|round| [1, 1, if round < 9 { round * 1000 } else { 1 }]), stalled);
        assert_eq!(first_report(|round| [1, 1, if round < 6 { round * 1000 } else { 1 }]), None);
        assert_eq!(first_report(|round| [round * 1000; 3]), None, "one disk holds all servers");
    }
}
