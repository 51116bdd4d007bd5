//! The leader's side of an operator's changes to the block servers and to the settings.

use world::Time;

use super::{MapServer, SETTINGS_VERSION, maintenance::check_can_leave};
use crate::{
    bug::Bug,
    ids::ServerId,
    map::{
        Map, Setting,
        api::{Change, MapError, configure_before_version_6, needs_upgrade},
        machine::Command,
    },
};

const RESUME_DRAIN_VERSION: wire::Version = wire::Version(8);
const KEEP_COPIES_VERSION: wire::Version = wire::Version(9);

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
        if matches!(change, Change::Undrain(_))
            && let Some(reason) = self.map.needs_upgrade("cancelling a drain")
        {
            return Err(MapError::Refused(reason));
        }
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

    /// Makes the map keep outdated copies, once all coordinators can.
    pub(super) async fn keep_copies(&self, deadline: Time) -> Result<(), MapError> {
        if self.map.log.version() >= KEEP_COPIES_VERSION
            && !self.map.read(|map| map.keeps_copies)
            && !Bug::DropOutdatedCopies.is_enabled()
        {
            self.propose(&Command::KeepCopies, deadline).await?;
        }
        Ok(())
    }

    /// Call this before `server` registers, and so learns which groups to drop.
    pub(super) async fn keep_copies_of(
        &self,
        server: ServerId,
        deadline: Time,
    ) -> Result<(), MapError> {
        let is_draining =
            self.map.read(|map| map.servers.get(&server).is_some_and(|it| it.draining));
        if is_draining && self.map.log.version() == RESUME_DRAIN_VERSION {
            self.propose(&Command::ResumeDrain(server), deadline).await?;
        }
        self.keep_copies(deadline).await
    }

    /// See [`crate::map::MapService::configure`].
    pub(super) async fn apply_setting(
        &self,
        setting: Setting,
        deadline: Time,
    ) -> Result<(), MapError> {
        self.check_leader_or_refuse(deadline).await?;
        if self.map.log.version() < SETTINGS_VERSION {
            return configure_before_version_6(self, setting, deadline).await;
        }
        if let Setting::AcceptRollback(servers) = &setting {
            return self.consent_to_rollback(servers, deadline).await;
        }
        if setting == Setting::ReplaceAbsent && self.map.log.version() < KEEP_COPIES_VERSION {
            return Err(needs_upgrade("a repair on request"));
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
