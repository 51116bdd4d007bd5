//! Queries about other sessions.

use std::{collections::BTreeSet, sync::Arc};

use super::Shared;
use crate::protocol::{error::Error, message::SessionRow, name::Name, shards};

impl Shared {
    /// See [`crate::Locks::sessions_without`].
    pub(super) async fn sessions_without(&self, name: Name) -> Result<Vec<SessionRow>, Error> {
        let deadline = self.world.clock.now() + self.acquire_timeout;
        let list = async {
            // List sessions first. Otherwise one that opens in between would appear to lack the
            // lock.
            let mut sessions = self.service.sessions(deadline).await?;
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
