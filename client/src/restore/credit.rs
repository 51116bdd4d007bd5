//! The space that the volume map has granted to a restore. Staying within it leaves the mounts of
//! other volumes their space, and limits the unflushed data that the client keeps in memory.

use std::time::Duration;

use blockstore::{SpaceRequest, VirtualDisk as _, client::Client};
use tokio::sync::Mutex;
use world::{Time, World};

use crate::error::{Context as _, Error};

/// The size of a grant. All writes wait for a flush when it is used up.
const TARGET_CREDIT: u64 = 128 << 20;
/// How long a grant is used. The volume map ends a grant after a minute without a request.
const GRANT_VALIDITY: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct Credit(Mutex<Balance>);

#[derive(Default)]
struct Balance {
    available: u64,
    /// Bytes charged since the last request.
    spent: u64,
    valid_until: Time,
}

impl Credit {
    /// Takes `bytes` from the credit, and renews it first if necessary.
    pub(super) async fn charge(
        &self,
        world: &World,
        disk: &Client,
        bytes: u64,
    ) -> Result<(), Error> {
        let mut balance = self.0.lock().await;
        if bytes > balance.available || world.clock.now() >= balance.valid_until {
            disk.flush().await.or_failed("cannot write to the volume")?;
            let request = SpaceRequest {
                spent: balance.spent,
                holds: balance.available,
                least: bytes,
                most: bytes.max(TARGET_CREDIT),
            };
            let valid_until = world.clock.now() + GRANT_VALIDITY;
            let available = disk.reserve(request).await.or_unreachable("cannot reserve space")?;
            *balance = Balance { available, spent: 0, valid_until };
        }
        if bytes > balance.available {
            let remedy = "free space or add disks, and repeat the restore";
            return Err(Error::Refused(format!("the cluster is full: {remedy}")));
        }
        balance.available -= bytes;
        balance.spent += bytes;
        Ok(())
    }

    /// Waits for all writes, and returns the grant.
    pub(super) async fn give_back(self, disk: &Client) -> Result<(), blockstore::Error> {
        disk.flush().await?;
        let spent = self.0.into_inner().spent;
        disk.reserve(SpaceRequest { spent, ..SpaceRequest::default() }).await.map(drop)
    }
}
