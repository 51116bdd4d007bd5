//! The leader's side of snapshots.

use std::sync::Arc;

use world::Time;

use super::MapServer;
use crate::{
    ids::{ServerId, Volume},
    map::{
        api::{MapError, MapService as _},
        machine::{self, Map},
    },
    protocol::link::{Answer, KnownVersions},
    snapshot::{Catalog, Command},
};

impl MapServer {
    /// See [`crate::map::MapService::catalog`].
    pub(super) async fn read_catalog(&self, deadline: Time) -> Result<Arc<Catalog>, MapError> {
        self.check_leader_or_refuse(deadline).await?;
        self.map.log.barrier(deadline).await?;
        Ok(self.local_catalog())
    }

    /// See [`crate::map::MapService::snapshot`].
    pub(super) async fn change_catalog(
        &self,
        volume: Volume,
        mut command: Command,
        deadline: Time,
    ) -> Result<Arc<Catalog>, MapError> {
        self.check_leader_or_refuse(deadline).await?;
        self.local_catalog().check_limits(&command).map_err(MapError::Refused)?;
        if let Command::Begin { created, .. }
        | Command::BeginQuarterHourly { created, .. }
        | Command::BeginUndo { created, .. } = &mut command
        {
            *created = self.world.clock.wall().seconds;
            if self.local_catalog().needs_spare_epochs(volume) {
                self.propose(&machine::Command::ReserveEpochs(volume), deadline).await?;
            }
        }
        self.propose(&machine::Command::Snapshot(volume, command), deadline).await?;
        Ok(self.local_catalog())
    }

    pub(super) async fn delete_expired_undo(&self, deadline: Time) -> Result<(), MapError> {
        let catalog = self.local_catalog();
        let expired = catalog.expired_undo(self.world.clock.wall().seconds);
        let expired: Vec<_> = expired.map(|(volume, snapshot)| (volume, snapshot.id)).collect();
        for (volume, id) in expired {
            let delete = machine::Command::Snapshot(volume, Command::Delete { id });
            self.propose(&delete, deadline).await?;
        }
        Ok(())
    }
}

impl Map {
    /// The catalog, if a server that has `known` lacks it. The update in `answer` is renewed too:
    /// a server must get the catalog and the chains from the same version of the map.
    pub(super) fn catalog_for(
        &self,
        server: ServerId,
        known: KnownVersions,
        answer: &mut Answer,
    ) -> Option<Arc<Catalog>> {
        let update = match answer {
            _ if self.catalog.changed <= known.map => return None,
            Answer::Granted(granted) => &mut granted.news,
            Answer::News(Some(update)) => update,
            _ => return None,
        };
        *update = self.update_for(server, known);
        Some(Arc::clone(&self.catalog))
    }
}
