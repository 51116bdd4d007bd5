//! Raises a group's active version during a rolling upgrade.
//!
//! A new release uses only the previous release's commands until every member supports the new
//! version. The leader polls the members, and then proposes an upgrade command. Entries after that
//! command may use the new version. A member of an older release that returns later stops at the
//! command, with an error.
//!
//! A group that is older than the previous release reaches that release's version at once, because
//! no older process can connect.

use std::{
    sync::{Arc, Weak, atomic::Ordering},
    time::Duration,
};

use tokio::sync::oneshot;
use wire::Version;
use world::World;

use crate::{
    host::{driver::Shared, request::Request},
    machine::StateMachine,
    status::Role,
};

/// The interval between polls of the members.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The timeout of one status query or upgrade proposal.
const RPC_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs until the group's active version is the newest that this node supports.
pub(crate) async fn run<M: StateMachine>(world: World, shared: Weak<Shared<M>>) {
    loop {
        let Some(shared) = shared.upgrade() else { return };
        let mut role = shared.role.subscribe();
        let status = shared.status();
        if status.role == Role::Stopped || status.version >= status.versions.newest {
            return;
        }
        if status.role.is_ready_leader()
            && let Some(version) = shared.common_version().await
            && version > status.version
        {
            shared.propose_upgrade(version).await;
        }
        drop(shared);
        // A new leader polls at once, so that a new group uses the newest version from the start.
        let _ = world.until(world.clock.now() + POLL_INTERVAL, role.changed()).await;
    }
}

impl<M: StateMachine> Shared<M> {
    /// Call this when the node becomes the leader, with the node locked. The upgrade then precedes all of
    /// this leader's commands, even while a member is down.
    pub(super) fn queue_least_upgrade(&self) {
        let oldest = self.runtime.owner().versions.oldest;
        if self.version.load(Ordering::Relaxed) < oldest.0 {
            self.requests.lock().others.insert(0, Request::Upgrade(oldest, oneshot::channel().0));
        }
    }

    /// Returns the newest version that all members support, or `None` if one does not reply.
    async fn common_version(self: &Arc<Self>) -> Option<Version> {
        let status = self.status();
        let deadline = self.world.clock.now() + RPC_TIMEOUT;
        let members = [&status.voters, &status.outgoing, &status.learners].into_iter().flatten();
        let others = members.filter(|node| **node != status.me);
        let peers = others.map(|node| self.transport.peek(status.group, *node, deadline));
        let peers = futures_util::future::join_all(peers).await;
        let mut newest = status.versions.newest;
        for peer in peers {
            newest = newest.min(peer?.versions.newest);
        }
        Some(newest)
    }

    async fn propose_upgrade(&self, version: Version) {
        let deadline = self.world.clock.now() + RPC_TIMEOUT;
        match self.request(deadline, |reply| Request::Upgrade(version, reply)).await {
            Ok(_) => {
                tracing::info!(
                    group = %self.config.group,
                    %version,
                    "Raft group upgraded to a new protocol version"
                );
            }
            // The current leader retries at its next poll.
            Err(error) => {
                tracing::debug!(
                    group = %self.config.group,
                    %error,
                    "cannot upgrade the Raft group; will retry"
                );
            }
        }
    }
}
