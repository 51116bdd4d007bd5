//! Queries about other sessions.

use std::{collections::BTreeSet, sync::Arc};

use super::{RPC_TIMEOUT, Shared};
use crate::protocol::{
    error::Error,
    message::SessionRow,
    name::{Mode, Name, SessionId, Span},
    service::Reports,
    shards,
};

impl Shared {
    /// See [`crate::Locks::may_be_silent`].
    pub(super) async fn may_be_silent(&self, peer: SessionId) -> bool {
        let deadline = self.world.clock.now() + RPC_TIMEOUT;
        let rows = self.service.list_sessions(Reports::Omitted, deadline);
        let Ok(Ok(rows)) = self.world.until(deadline, rows).await else {
            return true;
        };
        // A client renews with two thirds of its lease left, and is overdue with half.
        let is_late = |row: &SessionRow| row.live && row.lease_left < self.lease * 3 / 5;
        rows.iter().any(|row| row.session == peer && is_late(row))
    }

    /// See [`crate::Locks::without_silent_holders`].
    pub(super) async fn without_silent_holders(&self, spans: Vec<Span>, mode: Mode) -> Vec<Span> {
        let deadline = self.world.clock.now() + RPC_TIMEOUT;
        let ask = async {
            let spans: Result<Vec<_>, _> = spans.iter().map(|it| self.to_service(*it)).collect();
            self.service.find_silent_blockers(self.session, &spans?, mode, deadline).await
        };
        let Ok(Ok(is_blocked)) = self.world.until(deadline, ask).await else { return spans };
        spans.into_iter().zip(is_blocked).filter(|it| !it.1).map(|(span, _)| span).collect()
    }

    /// See [`crate::Locks::sessions_without`].
    pub(super) async fn sessions_without(&self, name: Name) -> Result<Vec<SessionRow>, Error> {
        let deadline = self.world.clock.now() + self.acquire_timeout;
        let list = async {
            // List sessions first. Otherwise one that opens in between would appear to lack the
            // lock.
            let mut sessions = self.service.list_sessions(Reports::Omitted, deadline).await?;
            let rows = shards::locks(Arc::clone(&self.service), deadline).await?;
            let owners = rows.locks.iter().filter(|row| row.span.contains(name));
            let holders: BTreeSet<_> =
                owners.flat_map(|row| &row.owners).map(|owner| owner.session).collect();
            sessions.retain(|row| {
                row.live
                    && row.client.profile().namespace() == self.namespace
                    && !holders.contains(&row.session)
            });
            Ok(sessions)
        };
        self.world.until(deadline, list).await.unwrap_or(Err(Error::Unreachable))
    }
}
