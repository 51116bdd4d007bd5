//! Keeps a leader with a slow network from expiring healthy block servers.
//!
//! A link can be fast enough for Raft's heartbeats, and too slow for lease renewals. The leader would
//! then expire all servers but those on its own machine, and leave the only current copies behind the
//! slow link. It steps down instead. A dead server does not contact the next leader, which expires it.

use std::time::Duration;

use super::{MapServer, leases::Leases, local_map::View};

/// The leader is slow if a majority fails to answer within this time, [`PROBES`] times in a row.
const PROBE_TIMEOUT: Duration = Duration::from_millis(100);
const PROBES: u32 = 3;

/// Whether a server that has contacted this leader has missed a renewal. That counts until one lease
/// after its end, so a leader that cannot step down still expires it.
fn is_renewal_missing(leases: &Leases, View { map, now, lease, .. }: View<'_>) -> bool {
    let active = map.servers.iter().filter(|(_, server)| server.up);
    let mut current = active.filter_map(|(id, server)| leases.current_lease(*id, server));
    current.any(|it| {
        let is_expected = it.contacted && !it.revoked && it.stop.is_none();
        is_expected && it.until.since(now) < lease / 2 && now < it.until + lease
    })
}

impl MapServer {
    /// Postpones expiry and steps down, if this leader may be the cause of a missing renewal.
    pub(super) async fn step_down_if_slow(&self) {
        if !self.decide(|it, view| is_renewal_missing(&it.leases, view)) {
            return;
        }
        let (clock, log) = (&self.world.clock, &self.map.log);
        for _ in 0..PROBES {
            let barrier = log.barrier(clock.now() + PROBE_TIMEOUT * 2);
            if self.world.until(clock.now() + PROBE_TIMEOUT, barrier).await.is_ok() {
                return;
            }
        }
        self.leader.lock().leases.no_expiry_until = clock.now() + self.lease();
        if log.step_down(clock.now() + self.lease() / 4).await {
            tracing::warn!(
                "lease renewals are missing, and this coordinator's network is slow; leadership was \
                 transferred"
            );
        }
    }
}
