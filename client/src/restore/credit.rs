//! The space that the volume map has granted to a restore. Staying within it leaves the mounts of
//! other volumes their space, and limits the unflushed data that the client keeps in memory.

use blockstore::{VirtualDisk as _, client::Client};
use tokio::sync::Mutex;
use world::World;

use crate::error::{Context as _, Error};

/// The size of a grant. All writes wait for a flush when it is used up.
const TARGET_CREDIT: u64 = 128 << 20;

#[derive(Default)]
pub(super) struct Credit(Mutex<blockstore::Credit>);

impl Credit {
    /// Takes `bytes` from the credit, and renews it first if necessary.
    pub(super) async fn charge(
        &self,
        world: &World,
        disk: &Client,
        bytes: u64,
    ) -> Result<(), Error> {
        let mut balance = self.0.lock().await;
        if balance.try_charge(bytes, world.clock.now()) {
            return Ok(());
        }
        disk.flush().await.or_failed("cannot write to the volume")?;
        let (request, sent) = (balance.request(bytes, TARGET_CREDIT), world.clock.now());
        balance.grant(disk.reserve(request).await.or_unreachable("cannot reserve space")?, sent);
        if !balance.try_charge(bytes, sent) {
            let remedy = "free space or add disks, and repeat the restore";
            return Err(Error::Refused(format!("the cluster is full: {remedy}")));
        }
        Ok(())
    }

    /// Waits for all writes, and returns the grant.
    pub(super) async fn give_back(self, disk: &Client) -> Result<(), blockstore::Error> {
        disk.flush().await?;
        disk.reserve(self.0.into_inner().surrender()).await.map(drop)
    }
}
