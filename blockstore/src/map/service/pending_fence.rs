//! Which block servers a fence still waits for.

use world::Time;

use super::{MapServer, monitor};
use crate::ids::{Incarnation, ServerId};

/// A fence that awaits confirmation.
pub(super) struct PendingFence {
    /// The version of the fence list that includes the fence.
    pub(super) number: u64,
    /// The map version that all servers must have applied; zero until all have confirmed.
    pub(super) map: u64,
    /// When this leader first saw the fence.
    pub(super) since: Time,
}

impl MapServer {
    /// Returns `None` once every active server has confirmed the fence. Otherwise returns the
    /// servers to expire now, and when to check again. With `revoke`, those servers get no further
    /// lease.
    pub(super) fn pending(
        &self,
        fence: &PendingFence,
        revoke: bool,
    ) -> Option<(Vec<(ServerId, Incarnation)>, Time)> {
        let (now, lease) = (self.world.clock.now(), self.config.lease);
        let mut leader = self.leader.lock();
        let active = self.active_servers();
        let (mut rows, mut all) = (Vec::new(), true);
        for (server, incarnation) in active {
            let row = leader.lease_mut(server, incarnation, now + lease);
            let done = row.confirmed >= fence.number && row.known.map >= fence.map;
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
        if revoke {
            leader.revoke(&expired);
        }
        Some((expired, next))
    }
}
