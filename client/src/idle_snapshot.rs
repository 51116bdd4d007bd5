//! Takes a snapshot of a volume whose writers the caller has already excluded. That needs neither
//! the barrier nor a session of its own.

use blockstore::{
    Fence,
    client::ClientConfig,
    ids::Volume,
    snapshot::{Command, Snapshot},
};
use lockservice::Locks;

use crate::{
    cluster::open_volume,
    connect::Connector,
    error::{Context as _, Error},
    snapshots::find,
};

impl Connector {
    /// Takes the snapshot `name` of `volume`. The locks of `session` must keep all writers out.
    ///
    /// # Errors
    /// [`Error::Refused`] for a name that is invalid or in use, or if the session's lease has ended;
    /// otherwise the step that failed or timed out.
    pub async fn snapshot_idle_volume(
        &self,
        volume: Volume,
        session: &dyn Locks,
        name: &str,
    ) -> Result<Snapshot, Error> {
        let (world, cluster, fence) = (&self.world, &self.cluster, Fence(session.session().0));
        let config =
            ClientConfig { volume, deadline: self.config.timeout, ..ClientConfig::new(fence) };
        let disk = open_volume(world, &cluster.map, &cluster.block_servers, config).await?;
        let take = async {
            let begin =
                Command::Begin { session: fence, name: name.into(), period: None, created: 0 };
            let catalog = self.change_snapshots(volume, begin).await?;
            let begun = catalog.snapshots(volume).iter().find(|it| it.name == name);
            let deleted = || Error::Refused(format!("snapshot {name} was deleted meanwhile"));
            let id = begun.ok_or_else(deleted)?.id;
            disk.sync_catalog(&catalog).await.or_unreachable("cannot reach all of the volume")?;
            if world.clock.now() >= session.valid_until() {
                return Err(Error::Refused(
                    "the lease ended during the snapshot; try again".into(),
                ));
            }
            let complete = Command::Complete { session: fence, id };
            find(&*self.change_snapshots(volume, complete).await?, volume, name).cloned()
        };
        let taken = take.await;
        if taken.is_err() {
            // If this fails too, the next snapshot replaces the incomplete one.
            let _ = self.change_snapshots(volume, Command::Abort { session: fence }).await;
        }
        taken
    }
}
