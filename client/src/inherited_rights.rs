//! Keeps a new volume from the machines that had a right to an earlier one of its name.

use std::{sync::Arc, time::Duration};

use lockservice::Locks as _;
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
        let (holders, last_revocation) =
            self.holders_of_rights_to(name).await.map_err(|error| {
                Error::Refused(format!("cannot tell who has a right to the name {name}: {error}"))
            })?;
        if holders.is_empty() {
            return match last_revocation {
                Some(at) => self.wait_for_revocation(at).await,
                None => Ok(()),
            };
        }
        Err(Error::Refused(format!(
            "the right to a volume {name} is held already, perhaps from an earlier one, by {}: \
             choose another name, revoke them, or let them use the new volume by passing \
             --keep-rights to `plumeria volume create` or `clone`",
            holders.join(", ")
        )))
    }

    /// Waits until all servers know of a revocation of the time `at`, which is in whole seconds.
    async fn wait_for_revocation(&self, at: i64) -> Result<(), Error> {
        let config = lockservice::clerk::Config { replace: false, ..self.config.session.clone() };
        let session = self.cluster.open_session(&self.world, config).await?;
        let limit = session.lease() + Duration::from_secs(1);
        // The session otherwise ends with its lease.
        let _ = session.close().await;
        let age = (self.world.clock.wall().seconds - at).max(0).cast_unsigned();
        if let Some(left) = limit.checked_sub(Duration::from_secs(age)) {
            tracing::warn!(
                "waiting {} s until a revoked node has lost its right to this name",
                left.as_secs()
            );
            self.world.clock.sleep(left).await;
        }
        Ok(())
    }

    /// Also returns when the last of the earlier holders was revoked.
    async fn holders_of_rights_to(
        &self,
        name: &str,
    ) -> Result<(Vec<String>, Option<i64>), nodes::Error> {
        let catalog =
            Catalog::new(&self.world, Arc::clone(&self.cluster.locks), self.config.timeout);
        let is_right = |grant: &Grant| matches!(grant, Grant::Volume(right) if right.name == name);
        let revoked = catalog.revocation_times().await?;
        let mut nodes = catalog.nodes().await?;
        nodes.retain(|it| it.grants.iter().any(is_right));
        let last_revocation = nodes.iter().filter_map(|it| revoked.get(&it.node)).max().copied();
        nodes.retain(|it| !revoked.contains_key(&it.node));
        let now = self.world.clock.wall().seconds;
        let mut tokens = catalog.tokens().await?;
        tokens.retain(|it| it.expires_at > now && (it.unlimited || it.used() < it.uses as usize));
        tokens.retain(|it| it.volumes.iter().any(|right| right.name == name));
        let nodes = nodes.iter().map(|it| format!("node {}", it.machine.name));
        let holders = nodes.chain(tokens.iter().map(|it| format!("token {}", it.id)));
        Ok((holders.collect(), last_revocation))
    }
}
