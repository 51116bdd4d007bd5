//! Chooses the command that creates the map, and the settings of a new map.

use std::sync::Arc;

use replica::Host;
use world::{Time, World};

use super::{MapConfig, MapServer, SETTINGS_VERSION, monitor};
use crate::map::{
    Setting,
    api::MapError,
    log::Replicated,
    machine::{Command, Map},
};

impl MapServer {
    /// Like [`MapServer::open`], for a cluster that may start with fewer servers than copies. A new
    /// map keeps the configured number of copies, and makes the missing ones as servers join. The
    /// initial servers share the failure domain `domain`, unless that is empty.
    #[must_use]
    pub fn open_for_growth(
        world: &World,
        host: Host<Map>,
        config: MapConfig,
        domain: String,
    ) -> Arc<Self> {
        let map = Self::unshared(world, Arc::new(Replicated(host)), config);
        let map = Arc::new(Self { initial_domain: Some(domain), ..map });
        monitor::spawn(world, &map);
        map
    }

    /// Makes a map that this leader has created weigh by size. A new Raft group reaches the necessary
    /// version only after its first commands. An existing cluster must opt in, because data moves.
    pub(super) async fn enable_weights_of_new_map(&self, deadline: Time) -> Result<(), MapError> {
        if !self.leader.lock().creates_map || self.map.log.version() < SETTINGS_VERSION {
            return Ok(());
        }
        let (setting, now) = (Setting::WeighBySize, self.world.clock.wall().seconds);
        self.propose(&Command::Configure { setting, now }, deadline).await?;
        self.leader.lock().creates_map = false;
        Ok(())
    }

    /// The command that creates the map. If the map `exists`, the command only gives it an id.
    pub(super) fn initial_command(&self, exists: bool) -> Result<Command, MapError> {
        let MapConfig { cluster, replication, bits, .. } = self.config;
        let servers = self.config.servers.clone();
        let is_short = servers.len() < usize::from(replication);
        match self.initial_domain.clone() {
            Some(domain) if !exists && (is_short || !domain.is_empty()) => {
                let feature = "creating a map with `domain`, or with fewer servers than copies,";
                match self.map.needs_upgrade(feature) {
                    Some(reason) => Err(MapError::NotYet(reason)),
                    None => Ok(Command::Create { cluster, servers, replication, bits, domain }),
                }
            }
            _ => Ok(Command::Format { cluster, servers, replication, bits }),
        }
    }
}
