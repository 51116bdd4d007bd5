//! Starts a node whose state is empty or incomplete.
//!
//! A group's first start, a joining node, and a node that lost its state all look the same locally.
//! Such a node therefore starts as rebuilding: it replicates, but neither votes nor counts. It
//! queries the other nodes to recognize two cases:
//! - If every other initial voter is still in term zero, no vote was ever requested and nothing was
//!   committed. This is the first start, and the node becomes a voter at once. *All* initial voters
//!   must reply. A majority is not enough: of three nodes, one may be new, one wiped, and the
//!   unreachable third the only one with the state.
//! - If the node is one of two voters, it cannot be rebuilt, because there is no majority without
//!   it. It stops with an error instead of waiting forever.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use raft::{Event, HardState, Node, Stored, Term};
use wire::NodeId;
use world::{Backoff, World};

use super::{driver::Shared, runtime::Work};
use crate::{error::Error, machine::StateMachine, status::Status};

/// The pauses between rounds of queries.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(200));
/// The timeout of one status query.
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);

/// Queries the other nodes until this node can vote or has stopped. `initial_voters` is empty if
/// this node is joining.
pub(crate) async fn run<M: StateMachine>(
    world: World,
    shared: Weak<Shared<M>>,
    initial_voters: Vec<NodeId>,
) {
    let mut backoff = BACKOFF;
    loop {
        let Some(shared) =
            shared.upgrade().filter(|shared| shared.lock_core(|core| core.is_rebuilding()))
        else {
            return;
        };
        let statuses = shared.peer_statuses(&initial_voters).await;
        // A joining node may have caught up and become the second voter during the queries.
        if !shared.lock_core(|core| core.is_rebuilding()) {
            return;
        }
        let never_elected =
            |peer: &Option<Status>| peer.as_ref().is_some_and(|s| s.term == Term::ZERO);
        if !initial_voters.is_empty() && statuses.iter().all(never_elected) {
            if let Err(error) = shared.become_initial_voter(&initial_voters).await {
                shared.stop(&error.to_string());
            }
        } else if let Some(other) =
            statuses.iter().flatten().find(|peer| shared.is_one_of_two_voters(peer))
        {
            shared.stop(&format!(
                "it lost its state of group {} and is one of two voters, with node {}, so no \
                 majority can rebuild it; stop it, restore a copy of its directory {}, and \
                 start it again",
                other.group,
                other.me,
                shared.runtime.dir().display(),
            ));
        }
        drop(shared);
        backoff.wait(&world).await;
    }
}

impl<M: StateMachine> Shared<M> {
    /// Returns the status of each other initial voter, or of each configured peer if this node is
    /// joining. A node that does not reply gives `None`.
    async fn peer_statuses(&self, initial_voters: &[NodeId]) -> Vec<Option<Status>> {
        let deadline = self.world.clock.now() + QUERY_TIMEOUT;
        let known = if initial_voters.is_empty() { &self.config.peers } else { initial_voters };
        let others = known.iter().filter(|node| **node != self.config.me);
        let statuses = others.map(|node| self.transport.peek(self.config.group, *node, deadline));
        futures_util::future::join_all(statuses).await
    }

    /// Returns whether `other` lists this node as one of two voters. A rebuilding node is never
    /// promoted, so this node was a voter before it lost its state.
    fn is_one_of_two_voters(&self, other: &Status) -> bool {
        other.term > Term::ZERO
            && other.voters.len() == 2
            && other.outgoing.is_empty()
            && other.voters.contains(&self.config.me)
    }

    /// Replaces the node with a new one that votes. Messages that arrive meanwhile are dropped,
    /// which Raft tolerates.
    async fn become_initial_voter(
        self: &Arc<Self>,
        initial_voters: &[NodeId],
    ) -> Result<(), Error> {
        let blank = self.lock_core(|core| {
            let blank = core.is_blank();
            core.paused |= blank;
            blank
        });
        if !blank {
            return Ok(());
        }
        let (hard, voters) = (HardState::default(), initial_voters.to_vec());
        let record = |reply| Work::Bootstrap(voters, hard, reply);
        self.runtime.prepare(self.config.group, record).await?;
        let settings = self.config.raft(initial_voters);
        let mut node = Node::new(settings, self.world.rng().next_u64(), Stored::default())
            .map_err(|error| Error::Refused(error.to_string()))?;
        node.guard_votes(false);
        self.lock_core(|core| core.replace(node));
        self.event(Event::Wake);
        Ok(())
    }
}
