//! Chooses the command that creates the map, and the settings of a new map.

use std::sync::Arc;

use replica::Host;
use world::{Time, World};

use super::{MapConfig, MapServer, monitor};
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

    /// Makes a map weigh by size before its first server registers. An existing cluster must opt in,
    /// because data moves.
    pub(super) async fn weigh_new_map(&self, deadline: Time) -> Result<(), MapError> {
        let is_new = |map: &Map| map.servers.values().all(|server| server.incarnation.0 == 0);
        if self.map.read(|map| !map.settings.weighs_by_size && is_new(map)) {
            let (setting, now) = (Setting::WeighBySize, self.world.clock.wall().seconds);
            self.propose(&Command::Configure { setting, now }, deadline).await?;
        }
        Ok(())
    }

    /// The command that creates the map. If the map `exists`, the command only gives it an id.
    pub(super) fn initial_command(&self, exists: bool) -> Command {
        let MapConfig { cluster, replication, bits, .. } = self.config;
        let servers = self.config.servers.clone();
        let is_short = servers.len() < usize::from(replication);
        match self.initial_domain.clone() {
            Some(domain) if !exists && (is_short || !domain.is_empty()) => {
                Command::Create { cluster, servers, replication, bits, domain }
            }
            _ => Command::Format { cluster, servers, replication, bits },
        }
    }
}
