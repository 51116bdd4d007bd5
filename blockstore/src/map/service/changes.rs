//! The leader's side of an operator's changes to the block servers and to the settings.

use world::Time;

use super::{MapServer, maintenance::check_can_leave};
use crate::{
    bug::Bug,
    ids::ServerId,
    map::{
        Map, Setting,
        api::{Change, MapError},
        machine::Command,
    },
};

/// Refuses to remove a draining server that is about to rejoin some groups.
fn check_drained(map: &Map, id: ServerId) -> Result<(), MapError> {
    let is_draining = map.servers.get(&id).is_some_and(|server| server.up && server.draining);
    match map.rows.iter().filter(|row| is_draining && row.spare.contains(&id)).count() {
        0 => Ok(()),
        groups => Err(MapError::Refused(format!(
            "block server {id} is up and stores {groups} groups; wait for `plumeria server drain`"
        ))),
    }
}

impl MapServer {
    /// See [`crate::map::MapService::change`].
    pub(super) async fn apply_change(
        &self,
        change: Change,
        deadline: Time,
    ) -> Result<(), MapError> {
        self.check_leader_or_refuse(deadline).await?;
        let removed = if let Change::Remove(server) = change { Some(server) } else { None };
        removed.map_or(Ok(()), |server| {
            self.map.read(|map| {
                check_drained(map, server).and(self.journals.check_removal(map, server))
            })
        })?;
        let command = Command::Change(change.clone());
        self.check_room(&command, deadline).await?;
        tracing::info!(?change, "applying an operator's change to the block servers");
        self.propose(&command, deadline).await?;
        if let Some(server) = removed {
            // A version 4 map lets the server be added again, with incarnations from 1.
            self.leader.lock().leases.servers.remove(&server);
        }
        Ok(())
    }

    /// Makes the map keep outdated copies, which one before version 9 does not.
    pub(super) async fn keep_copies(&self, deadline: Time) -> Result<(), MapError> {
        if !self.map.read(|map| map.keeps_copies) && !Bug::DropOutdatedCopies.is_enabled() {
            self.propose(&Command::KeepCopies, deadline).await?;
        }
        Ok(())
    }

    /// See [`crate::map::MapService::configure`].
    pub(super) async fn apply_setting(
        &self,
        setting: Setting,
        deadline: Time,
    ) -> Result<(), MapError> {
        self.check_leader_or_refuse(deadline).await?;
        if let Setting::AcceptRollback(servers) = &setting {
            return self.consent_to_rollback(servers, deadline).await;
        }
        let leaving = match &setting {
            Setting::BeginMaintenance { servers, .. } => servers.clone(),
            _ => Vec::new(),
        };
        self.decide(|it, view| check_can_leave(&it.leases, view, &leaving))?;
        let changes_weights = matches!(setting, Setting::WeighBySize | Setting::AutomaticWeight(_));
        let now = self.world.clock.wall().seconds;
        let command = Command::Configure { setting: setting.clone(), now };
        self.check_room(&command, deadline).await?;
        tracing::info!(?setting, "applying an operator's change to the settings");
        self.propose(&command, deadline).await?;
        if changes_weights {
            self.balance(true, deadline).await?;
        }
        // Another server may have left its chains meanwhile.
        self.decide(|leader, view| {
            check_can_leave(&leader.leases, view, &leaving)?;
            let running =
                view.map.active_servers().into_iter().filter(|(id, _)| leaving.contains(id));
            running.for_each(|incarnation| leader.leases.end(view, incarnation));
            Ok(())
        })
    }
}
