//! Handles a node whose files were rolled back, as by the restore of a machine's image.
//!
//! Usually the leader's status shows the loss, and the node is rebuilt. A node whose state
//! contradicts the group's cannot be rebuilt. It halts, and a file keeps it from starting again.

use std::{path::Path, time::Duration};

use raft::Configuration;
use wire::NodeId;
use world::{Disk, Time};

use super::{driver::Shared, node::Core};
use crate::{
    config::{member, node},
    error::Error,
    machine::StateMachine,
    status::Status,
};

/// The timeout of a query of the leader's status.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// Holds the reason for which a group of this directory has halted.
const HALTED_FILE: &str = "halted";

impl Core {
    /// Returns the leader if its status must be fetched now.
    pub(super) fn start_leader_query(&mut self, now: Time, interval: Duration) -> Option<NodeId> {
        let leader = self.node.leader_to_query().filter(|_| now >= self.next_leader_query)?;
        self.next_leader_query = now + interval;
        Some(node(leader))
    }
}

impl<M: StateMachine> Shared<M> {
    /// Fetches the status of `leader` in the background, and compares the log with it.
    pub(super) fn query_leader(&self, leader: NodeId) {
        let (shared, transport) = (self.weak_self.clone(), self.transport.clone());
        let (group, deadline) = (self.config.group, self.world.clock.now() + QUERY_TIMEOUT);
        self.world.spawn("raft rollback check", async move {
            if let Some(status) = transport.peek(group, leader, deadline).await
                && let Some(shared) = shared.upgrade()
            {
                shared.check_rollback(&status);
            }
        });
    }

    fn check_rollback(&self, leader: &Status) {
        let Some(me) = leader.followers.iter().find(|it| it.node == self.config.me) else { return };
        let members = |nodes: &[NodeId]| nodes.iter().copied().map(member).collect();
        let configuration = Configuration {
            voters: members(&leader.voters),
            outgoing: members(&leader.outgoing),
            learners: members(&leader.learners),
        };
        self.with_core(|core, _| {
            if core.node.check_rollback(leader.term, &configuration, me.matched) {
                tracing::error!(
                    group = %self.config.group,
                    acknowledged = me.matched.0,
                    last = core.node.status().last.0,
                    "this node lacks Raft entries that it had acknowledged, as after a restore \
                     from an image; it does not vote until its peers have rebuilt it"
                );
            }
        });
    }

    /// Records that the Raft node has halted, and returns the cause with its remedy.
    pub(super) fn record_halt(&self, cause: &str) -> String {
        let reason = format!(
            "its state contradicts that of its peers ({cause}), as after a restore from an image; \
             remove this node from the cluster, and add it again with an empty directory"
        );
        let path = self.runtime.dir().join(HALTED_FILE);
        if let Err(error) = self.world.disk.replace(&path, reason.as_bytes()) {
            tracing::error!(?path, %error, "cannot record the halt; do not restart this node");
        }
        reason
    }
}

/// Refuses a directory in which a group has halted.
pub(super) fn check_not_halted(disk: &dyn Disk, dir: &Path) -> Result<(), Error> {
    let path = dir.join(HALTED_FILE);
    if !disk.exists(&path) {
        return Ok(());
    }
    let reason = disk.read(&path).map_err(|error| Error::file(&path, &error))?;
    let reason = String::from_utf8_lossy(&reason);
    Err(Error::Refused(format!("{}: this node has halted: {reason}", path.display())))
}
