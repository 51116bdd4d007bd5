//! The server's metrics, and its log of sessions that begin and end.

use metrics::{Snapshot, catalog};
use world::notes::{Topic, note};

use super::Server;
use crate::protocol::{
    group::Shard,
    message::{Client, Kind, SessionRow},
    name::SessionId,
};

impl Server {
    /// Adds the metrics of this shard, whose Raft group operators know as `name`.
    pub fn collect_metrics(&self, name: &str, into: &mut Snapshot) {
        into.set_histogram(&catalog::LOCK_REQUEST_DURATION, name, &self.request_durations);
        if self.shard == Shard::HOME {
            into.set(&catalog::LEASE_EXPIRATIONS, self.expirations.get());
        }
    }

    /// The sessions in this replica's table, which may lag behind the leader's. The leases and stats
    /// are not filled in.
    #[must_use]
    pub fn local_sessions(&self) -> Vec<SessionRow> {
        self.look(|table| table.list_sessions())
    }

    pub(super) fn client_of(&self, session: SessionId) -> Option<Client> {
        self.look(|table| table.client(session).cloned())
    }
}

/// For example, `mount /mnt/shared on laptop`.
pub(super) fn describe(client: &Client) -> String {
    format!("{} on {}", client.owner, client.host)
}

/// Notes that a mount or worker has lost its session, for the reason `cause`.
pub(super) fn note_lost_session(client: Option<&Client>, cause: &str) {
    if let Some(client) = client.filter(|client| client.kind != Kind::Tool) {
        note(Topic::Session, format!("{} has lost its session: {cause}", describe(client)));
    }
}

/// Logs an event of a mount or worker. The sessions of commands are too frequent to be of interest.
pub(super) fn log_session(session: SessionId, client: Option<Client>, event: &str) {
    if let Some(client) = client.filter(|client| client.kind != Kind::Tool) {
        tracing::info!(session = session.0, client = describe(&client), "{event}");
    }
}
