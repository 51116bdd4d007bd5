//! The leader's side of weighing by size: when new weights are proposed, and how long a writer waits
//! while groups move off a full disk.

use std::{collections::BTreeMap, time::Duration};

use world::Time;

use super::{MapServer, leases::Leases, local_map::View};
use crate::{
    disk::Fence,
    ids::ServerId,
    map::{
        MapError, Reweighting,
        machine::{Command, Server},
        weights::{DiskUsage, Disks},
    },
};

/// For how many leases new weights must stay due. Servers that share a file system report other
/// sizes while one of them starts or stops.
const SETTLE_LEASES: u32 = 2;
/// The shortest time between two plans for writers that lack space.
const MIN_PLAN_INTERVAL: Duration = Duration::from_millis(100);
/// How long a writer waits for room before it is refused. Far below a mount's deadline.
const MAX_WRITER_WAIT: Duration = Duration::from_secs(20);
/// After this time, a writer that was refused may wait again.
const WRITER_WAIT_PERIOD: Duration = Duration::from_secs(120);

/// The volatile state of weighing by size.
#[derive(Default)]
pub(super) struct Balancer {
    /// Since when new weights have been due.
    due_since: Option<Time>,
    next_plan_for_writers: Time,
    /// When each session began to wait for space.
    waiting: BTreeMap<Fence, Time>,
    /// For each session that must retry, the bytes that it had reported as written.
    repeated: BTreeMap<Fence, u64>,
    /// The estimate for a cluster that has not opted in, and until when it is used.
    estimate: Option<(Option<Reweighting>, Time)>,
}

impl Balancer {
    /// Whether `session`, which lacks space, may still wait.
    pub(super) fn may_wait(&mut self, session: Fence, now: Time) -> bool {
        self.waiting.retain(|_, since| now.since(*since) < WRITER_WAIT_PERIOD);
        self.repeated.retain(|session, _| self.waiting.contains_key(session));
        now.since(*self.waiting.entry(session).or_insert(now)) < MAX_WRITER_WAIT
    }

    /// Records that `session` will repeat a request that reports `spent` bytes.
    pub(super) fn expect_repeat(&mut self, session: Fence, spent: u64) {
        self.repeated.insert(session, spent);
    }

    /// The part of `spent` that an earlier attempt of `session` has not reported.
    pub(super) fn newly_spent(&mut self, session: Fence, spent: u64) -> u64 {
        if self.repeated.remove(&session) == Some(spent) { 0 } else { spent }
    }

    pub(super) fn end_wait(&mut self, session: Fence) {
        self.waiting.remove(&session);
    }

    /// Whether a writer that lacks space may cause a plan now.
    pub(super) fn take_turn(&mut self, now: Time) -> bool {
        let is_due = now >= self.next_plan_for_writers;
        if is_due {
            self.next_plan_for_writers = now + MIN_PLAN_INTERVAL;
        }
        is_due
    }

    /// What weighing by size would do, if the cluster does not do that.
    pub(super) fn estimate_reweighting(
        &mut self,
        leases: &Leases,
        View { map, now, lease, .. }: View<'_>,
    ) -> Option<Reweighting> {
        if map.settings.weighs_by_size {
            return None;
        }
        if self.estimate.as_ref().is_none_or(|(_, until)| now >= *until) {
            let usage = |id: ServerId, server: &Server| {
                let space = leases.space(id, server);
                let whole_disk =
                    DiskUsage { space, stored: space.total.saturating_sub(space.free) };
                Some(disk_usage(leases, id, server).unwrap_or(whole_disk))
            };
            let estimate = Disks::of(map, usage).map(|disks| disks.estimate());
            self.estimate = Some((estimate, now + lease / 4));
        }
        self.estimate.as_ref()?.0.clone()
    }

    /// The command that sets new weights, if they are due.
    fn due(&mut self, leases: &Leases, view: View<'_>, at_once: bool) -> Option<Command> {
        let due_since = self.due_since.take().unwrap_or(view.now);
        let disks = || Disks::of(view.map, |id, server| disk_usage(leases, id, server));
        let plan = view.map.settings.weighs_by_size.then(disks)??.plan()?;
        let has_settled = view.now.since(due_since) >= view.lease * SETTLE_LEASES;
        if !(at_once || plan.is_urgent || has_settled) {
            self.due_since = Some(due_since);
            return None;
        }
        tracing::info!(
            servers = plan.weights.len(),
            "adapting the weights of block servers to the size and the free space of their disks"
        );
        Some(Command::Reweight(plan.weights))
    }
}

fn disk_usage(leases: &Leases, id: ServerId, server: &Server) -> Option<DiskUsage> {
    let lease = leases.current_lease(id, server)?;
    Some(DiskUsage { space: lease.space?, stored: lease.stored? })
}

impl MapServer {
    /// Proposes new weights if they are due. With `at_once`, they need not have been due before.
    pub(super) async fn balance(&self, at_once: bool, deadline: Time) -> Result<(), MapError> {
        let due = self.decide(|it, view| it.balancer.due(&it.leases, view, at_once));
        let Some(command) = due else { return Ok(()) };
        self.propose(&command, deadline).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refused_writer_may_wait_again_after_two_minutes() {
        let mut balancer = Balancer::default();
        let may_wait =
            |seconds| balancer.may_wait(Fence(1), Time::ZERO + Duration::from_secs(seconds));
        let answers = [0, 19, 20, 119, 120, 139, 140].map(may_wait);
        assert_eq!(answers, [true, true, false, false, true, true, false]);
    }
}
