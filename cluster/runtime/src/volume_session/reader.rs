//! A session in which a command reads the volume directly from the block servers.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use blockstore::{Error::Damaged, VirtualDisk};
use client::{
    config::Client,
    failure::{Kind, OrFail as _, Outcome},
    remote::Remote,
};
use lockservice::{Holder, Locks, Mode, Span};

use crate::session::ClientIdentity;
use world::World;

/// The command caches nothing under its locks, so a revocation needs no work. After one, a check may
/// have read an inconsistent state, and it reports that.
struct NoCache;

#[async_trait]
impl Holder for NoCache {
    async fn revoke(&self, _: Span, _: Option<Mode>) {}
    fn expired(&self) {}
}

/// Runs `work` in a session of the command `name`, which also recovers dead mounts.
pub async fn read_volume<T>(
    world: &World,
    client: &Client,
    name: &'static str,
    timeout: Duration,
    work: impl AsyncFnOnce(&Arc<dyn VirtualDisk>, &dyn Locks) -> Result<T, fs::Error>,
) -> Outcome<T> {
    let access = Remote::new(world, client, wire::Role::Tool, 0)?.access(world);
    let run = async {
        let connector =
            ClientIdentity::tool(name).connector(world, &access, false, timeout).await?;
        connector.volume().require_file_system()?;
        let (clerk, disk) = connector.open_tool().await?;
        let disk: Arc<dyn VirtualDisk> = disk;
        clerk.attach(Arc::new(NoCache), Some(fs::Recovery::new(world.clone(), disk.clone())));
        let result = work(&disk, &*clerk).await;
        let closed = world.until(world.clock.now() + timeout, clerk.close()).await;
        closed
            .or_fail(Kind::Unreachable, || "cannot close the session".into())?
            .or_fail(Kind::Unreachable, || "cannot close the session".into())?;
        match result {
            Err(fs::Error::Lock(error @ lockservice::Error::Denied(_))) => Err(error)
                .or_fail(Kind::Failed, || "use a node that may write to the volume".into()),
            Err(fs::Error::Lock(error)) => Err(error).or_fail(Kind::Unreachable, || {
                "cannot lock the volume against the mounts: `plumeria status` shows which mount \
                 is unresponsive"
                    .into()
            }),
            Err(error @ (fs::Error::Damaged(_) | fs::Error::Disk(Damaged { .. }))) => Err(error)
                .or_fail(Kind::Damage, || {
                    "the volume's superblock is damaged: start any block server that is down and \
                     run `plumeria server scrub`, or else restore the volume from a backup"
                        .into()
                }),
            result => result.or_fail(Kind::Failed, || "cannot check the volume".into()),
        }
    };
    client::abort_if_suspended(world, &access.services.map, run).await
}
