//! The version of a group: what all its members know. A new release speaks and writes in the log only what the one before
//! understands, until every member is of the new one. The leader asks them; when all know a newer version it has the
//! group go over to it by a command, and from that place in the log on the new version's commands may be used.
//!
//! A member of an older release that comes back later stops at that command, and says so. What differs between two
//! versions is not known here.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use wire::Version;
use world::World;

use crate::{
    host::driver::{Request, Shared},
    machine::StateMachine,
    status::Role,
};

/// The time between two rounds of asking.
const PAUSE: Duration = Duration::from_millis(500);
/// How long one member may be silent.
const SILENCE: Duration = Duration::from_secs(1);

/// Runs until the group has gone over to the newest version that this node knows, which is at once if it has.
pub(crate) async fn run<M: StateMachine>(world: World, shared: Weak<Shared<M>>) {
    loop {
        let Some(shared) = shared.upgrade() else { return };
        let mut role = shared.role.subscribe();
        let status = shared.status();
        if status.role == Role::Stopped || status.version >= status.versions.newest {
            return;
        }
        if status.role.is_ready_leader()
            && let Some(version) = shared.known_by_all().await
            && version > status.version
        {
            shared.go_over(version).await;
        }
        drop(shared);
        // A new leader asks at once, so that a new group uses the newest version from its start.
        let _ = world.until(world.clock.now() + PAUSE, role.changed()).await;
    }
}

impl<M: StateMachine> Shared<M> {
    /// The newest version that every member knows; `None` if one is silent.
    async fn known_by_all(self: &Arc<Self>) -> Option<Version> {
        let status = self.status();
        let deadline = self.world.clock.now() + SILENCE;
        let members = [&status.voters, &status.outgoing, &status.learners].into_iter().flatten();
        let others = members.filter(|node| **node != status.me);
        let looks = others.map(|node| self.transport.peek(status.group, *node, deadline));
        let looks = futures_util::future::join_all(looks).await;
        let mut newest = status.versions.newest;
        for look in looks {
            newest = newest.min(look?.versions.newest);
        }
        Some(newest)
    }

    async fn go_over(&self, version: Version) {
        let deadline = self.world.clock.now() + SILENCE;
        match self.ask(deadline, |reply| Request::GoOver(version, reply)).await {
            Ok(_) => {
                tracing::info!(group = %self.config.group, %version, "the group has gone over");
            }
            // It is tried again, by whoever leads then.
            Err(error) => {
                tracing::debug!(group = %self.config.group, %error, "not gone over yet");
            }
        }
    }
}
