//! Which block servers a fence still waits for.

use world::Time;

use super::{MapServer, monitor};
use crate::ids::{Incarnation, ServerId};

/// A fence on its way.
pub(super) struct PendingFence {
    /// Its place in the list of fences.
    pub(super) number: u64,
    /// The map that the servers must have heard of; zero until all have confirmed.
    pub(super) map: u64,
    pub(super) since: Time,
}

impl MapServer {
    /// What a fence waits for: `None` once every server that may act has confirmed it; else who
    /// can be given up now, and when to look again. With `cut`, those get no lease any more.
    pub(super) fn pending(
        &self,
        fence: &PendingFence,
        cut: bool,
    ) -> Option<(Vec<(ServerId, Incarnation)>, Time)> {
        let (now, lease) = (self.world.clock.now(), self.config.lease);
        let mut leases = self.leases.lock();
        let acting = self.acting();
        let (mut rows, mut all) = (Vec::new(), true);
        for (server, incarnation) in acting {
            let row = leases.of(server, incarnation, now + lease);
            let done = row.confirmed >= fence.number && row.known.map >= fence.map;
            all &= done;
            // A server that was silent for long still gets one lease to answer this fence.
            let until = if done { row.until } else { row.until.max(fence.since + lease) };
            rows.push(((server, incarnation), until));
        }
        let moments = rows.iter().flat_map(|row| [row.1, row.1 + lease / 2]);
        let next = moments.filter(|moment| *moment > now).min().unwrap_or(Time::NEVER);
        if all {
            return None;
        }
        let over = monitor::over(&rows, now, lease);
        if cut {
            leases.cut(&over);
        }
        Some((over, next))
    }
}
