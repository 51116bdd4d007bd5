//! Transfers leadership when the leader's log makes no progress, but those of its followers do.
//!
//! Such a leader still sends heartbeats, so nobody would replace it. It cannot be elected again
//! while its disk hangs, because a candidate must store its own vote.

use std::{sync::Weak, time::Duration};

use wire::NodeId;
use world::World;

use crate::{
    host::{driver::Shared, request::Request},
    machine::StateMachine,
    status::Status,
};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The polls for which the followers must be ahead. A count ignores a pause of the whole process.
const STALLED_POLLS: usize = 6;

/// Runs until the host is dropped.
pub(crate) async fn run<M: StateMachine>(world: World, shared: Weak<Shared<M>>) {
    let (mut last_stalled_at, mut polls) = (None, 0);
    loop {
        world.clock.sleep(POLL_INTERVAL).await;
        let Some(shared) = shared.upgrade() else { return };
        let stalled_at = shared.lock_core(|core| core.is_busy().then_some(core.stored));
        let is_stalled = stalled_at.is_some() && stalled_at == last_stalled_at;
        last_stalled_at = stalled_at;
        let successors = if is_stalled { successors(&shared.status()) } else { Vec::new() };
        polls = if successors.is_empty() { 0 } else { polls + 1 };
        if polls < STALLED_POLLS {
            continue;
        }
        let successor = successors[polls % successors.len()];
        let deadline = world.clock.now() + shared.config.election_max;
        // After a failure, the next poll tries another successor.
        if shared.request(deadline, |reply| Request::Transfer(successor, reply)).await.is_ok() {
            tracing::warn!(
                group = %shared.config.group,
                %successor,
                "the disk of the Raft log does not complete writes; leadership was transferred"
            );
        }
    }
}

/// The voters that have stored the leader's whole log, if they are a majority without the leader.
fn successors(status: &Status) -> Vec<NodeId> {
    let voters = status.followers.iter().filter(|it| it.voter && !it.rebuilding);
    let ahead: Vec<NodeId> =
        voters.filter(|it| it.matched == status.last).map(|it| it.node).collect();
    if ahead.len() * 2 > status.voters.len() { ahead } else { Vec::new() }
}
