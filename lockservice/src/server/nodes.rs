//! Sessions that belong to a node of a secured cluster: opening them, and ending those of a revoked
//! node.

use wire::rights::SessionOwner;
use world::Time;

use super::Server;
use crate::protocol::{
    error::Error,
    message::{Client, Command, Opened},
    name::SessionId,
};

impl Server {
    /// Opens and renews no further session of `node`. Its sessions end with their current leases,
    /// because the node may use its locks until then (invariant L1), and are recovered as usual.
    ///
    /// The revocation is kept in memory. Call this on the home shard of every coordinator, and
    /// again after a restart.
    pub fn expire_node_sessions(&self, node: u64) {
        self.revoked_nodes.lock().insert(node);
    }

    /// Whether `session` belongs to a revoked node.
    pub(super) fn is_revoked(&self, session: SessionId) -> bool {
        session.node().is_some_and(|node| self.revoked_nodes.lock().contains(&node))
    }

    /// See [`crate::Service::open_owned`].
    pub(super) async fn open_for_node(
        &self,
        client: Client,
        replace: bool,
        owner: SessionOwner,
        deadline: Time,
    ) -> Result<Opened, Error> {
        if self.revoked_nodes.lock().contains(&owner.node()) {
            return Err(Error::Denied(format!("node {} is revoked", owner.node())));
        }
        self.commit_open(Command::OpenOwned { client, replace, owner }, deadline).await
    }
}
