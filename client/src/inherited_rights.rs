//! Keeps a new volume from the machines that had a right to an earlier one of its name.

use std::sync::Arc;

use nodes::Catalog;
use wire::auth::Grant;

use crate::{connect::Connector, error::Error};

impl Connector {
    /// Fails if a node or a token would get a new volume `name`. Certificates name their volumes.
    ///
    /// # Errors
    /// [`Error::Refused`] lists them.
    #[world::compile_once]
    pub async fn require_no_rights_to(&self, name: &str) -> Result<(), Error> {
        self.require_operator()?;
        if self.catalog().await?.find_volume(name).is_some() {
            return Ok(());
        }
        let holders = self.holders_of_rights_to(name).await.map_err(|error| {
            Error::Refused(format!("cannot tell who has a right to the name {name}: {error}"))
        })?;
        if holders.is_empty() {
            return Ok(());
        }
        Err(Error::Refused(format!(
            "the right to a volume {name} is held already, perhaps from an earlier one, by {}: \
             choose another name, revoke them, or let them use the new volume by passing \
             --keep-rights to `plumeria volume create` or `clone`",
            holders.join(", ")
        )))
    }

    async fn holders_of_rights_to(&self, name: &str) -> Result<Vec<String>, nodes::Error> {
        let catalog =
            Catalog::new(&self.world, Arc::clone(&self.cluster.locks), self.config.timeout);
        let is_right = |grant: &Grant| matches!(grant, Grant::Volume(right) if right.name == name);
        let revoked = catalog.revoked().await?;
        let mut nodes = catalog.nodes().await?;
        nodes.retain(|it| !revoked.contains(&it.node) && it.grants.iter().any(is_right));
        let now = self.world.clock.wall().seconds;
        let mut tokens = catalog.tokens().await?;
        tokens.retain(|it| it.expires_at > now && (it.unlimited || it.used() < it.uses as usize));
        tokens.retain(|it| it.volumes.iter().any(|right| right.name == name));
        let nodes = nodes.iter().map(|it| format!("node {}", it.machine.name));
        Ok(nodes.chain(tokens.iter().map(|it| format!("token {}", it.id))).collect())
    }
}
