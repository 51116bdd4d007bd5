//! Creates and clones named volumes, and ends the sessions that deleted ones have left.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use blockstore::snapshot::{Command, Snapshot, VolumeCommand};
use lockservice::{Locks as _, Namespace, Reports, clerk::NoopHolder};

use crate::{
    connect::Connector,
    error::{Context as _, Error},
    fences::FenceOnly,
    volume::is_blank,
    volume_ref::VolumeRef,
};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Connector {
    /// Creates a raw disk of `size` bytes, or with `None` an empty file system.
    ///
    /// # Errors
    /// [`Error::Refused`] for a name that is invalid or in use, or while a server of an earlier
    /// release is running; otherwise the step that failed or timed out.
    #[world::compile_once]
    pub async fn create_volume(&self, name: &str, size: Option<u64>) -> Result<VolumeRef, Error> {
        let request = self.world.rng().next_u64();
        let create = VolumeCommand::Create { request, name: name.to_owned(), size };
        let catalog = self.change_catalog(Command::Volume(create)).await?;
        let volume = VolumeRef::find(&catalog, name)?;
        if size.is_none() {
            // If this fails, the first client that may write formats the volume.
            let connection = self.clone().with_volume(volume.clone()).connect().await?;
            connection.close(&self.world, self.config.timeout).await?;
        }
        Ok(volume)
    }

    /// Creates the volume `name` with the content of a snapshot of this connector's volume.
    ///
    /// # Errors
    /// [`Error::Refused`] for a name that is invalid or in use, or if the snapshot was deleted or is
    /// of a file system that was never formatted.
    #[world::compile_once]
    pub async fn clone_volume(&self, snapshot: &Snapshot, name: &str) -> Result<VolumeRef, Error> {
        // A clone counts as formatted, so its first mount would report lost data.
        if self.volume.size.is_none() && is_blank(&self.open_snapshot_disk(snapshot).await?).await?
        {
            let source = &self.volume.name;
            return Err(Error::Refused(format!(
                "volume {source} has no file system yet: mount it once, then clone it"
            )));
        }
        let request = self.world.rng().next_u64();
        let clone = VolumeCommand::Clone { request, name: name.to_owned(), snapshot: snapshot.id };
        VolumeRef::find(&*self.change_catalog(Command::Volume(clone)).await?, name)
    }

    /// Whether the coordinators answer, and no longer know this connector's volume.
    pub(crate) async fn is_volume_deleted(&self) -> bool {
        let exists = |it: &VolumeRef| it.handle == self.volume.handle;
        let catalog = self.catalog().await;
        catalog.is_ok_and(|catalog| !VolumeRef::all(&catalog).iter().any(exists))
    }

    /// Fences and ends the dead sessions of deleted volumes, which no mount would recover.
    ///
    /// # Errors
    /// If the cluster is unreachable.
    pub async fn end_sessions_of_deleted_volumes(&self) -> Result<(), Error> {
        // Sessions are listed first, so the catalog has every volume that one of them has opened.
        let mut namespaces = self.namespaces_with_dead_sessions().await?;
        for volume in VolumeRef::all(&*self.catalog().await?) {
            namespaces.remove(&volume.namespace);
        }
        for namespace in namespaces {
            let connector = self.clone().with_volume(VolumeRef::deleted(namespace));
            let (clerk, disk) = connector.open_tool().await?;
            clerk.attach(Arc::new(NoopHolder), Some(Arc::new(FenceOnly(disk))));
            let recovered = async {
                while self.namespaces_with_dead_sessions().await?.contains(&namespace) {
                    self.world.clock.sleep(POLL_INTERVAL).await;
                }
                clerk.close().await.or_unreachable("cannot close the session")
            };
            let deadline = self.world.clock.now() + self.config.timeout;
            let recovered = self.world.until(deadline, recovered).await;
            recovered.or_unreachable("cannot fence the clients of a deleted volume")??;
        }
        Ok(())
    }

    async fn namespaces_with_dead_sessions(&self) -> Result<BTreeSet<Namespace>, Error> {
        let deadline = self.world.clock.now() + self.config.timeout;
        let sessions = self.cluster.locks.list_sessions(Reports::Omitted, deadline).await;
        let sessions = sessions.or_unreachable("cannot list the sessions")?;
        Ok(sessions
            .iter()
            .filter(|row| !row.live)
            .map(|row| row.client.profile().namespace())
            .collect())
    }
}
