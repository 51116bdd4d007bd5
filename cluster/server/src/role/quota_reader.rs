//! Reads the quotas of a volume in a coordinator, for monitoring.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use async_trait::async_trait;
use blockstore::{Fence, client::ClientConfig, snapshot::Catalog};
use client::{
    Cluster, VolumeRef,
    config::Client,
    coordinators::follower::Follower,
    failure::{Kind, OrFail as _, Outcome},
    remote::Remote,
};
use fs::quota::Quota;
use monitor::{QuotaUsage, quota_rpc::QuotaReader};
use tokio::sync::Semaphore;
use world::World;

/// Limit on the time for one volume, including the wait for other requests.
const TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct Reader {
    world: World,
    remote: Remote,
    /// Created at the first request.
    services: OnceLock<Cluster>,
    /// Keeps the load on the coordinator low, however many dashboards ask.
    one_at_a_time: Semaphore,
}

impl Reader {
    pub(super) fn new(world: &World, client: &Client, members: &Arc<Follower>) -> Arc<Self> {
        Arc::new(Self {
            world: world.clone(),
            remote: Remote::of_coordinator(world, client, Arc::clone(members)),
            services: OnceLock::new(),
            one_at_a_time: Semaphore::new(1),
        })
    }

    fn services(&self) -> &Cluster {
        self.services.get_or_init(|| self.remote.access(&self.world).services)
    }

    pub(super) async fn catalog(&self) -> Outcome<Arc<Catalog>> {
        let catalog = self.services().map.catalog(self.world.clock.now() + TIMEOUT).await;
        catalog.or_fail(Kind::Unreachable, || "cannot list the volumes".into())
    }

    async fn read(&self, name: &str) -> Outcome<Vec<QuotaUsage>> {
        let _permit = self.one_at_a_time.acquire().await;
        let (services, catalog) = (self.services(), self.catalog().await?);
        let volume = VolumeRef::find(&catalog, name)?;
        volume.require_file_system()?;
        let config = ClientConfig { volume: volume.handle, ..ClientConfig::new(Fence(0)) };
        let disk = client::open_volume(&self.world, &services.map, &services.block_servers, config)
            .await?;
        let quotas = fs::quota::list_unlocked(&*disk).await;
        let quotas = quotas.or_fail(Kind::Failed, || "cannot read the quotas".into())?;
        // An incomplete quota has no effect, and its usage is partial.
        let complete = quotas.into_iter().filter(|(quota, _)| quota.is_complete);
        Ok(complete.map(|(quota, path)| describe(&volume, quota, path)).collect())
    }
}

fn describe(volume: &VolumeRef, quota: Quota, path: Option<Vec<u8>>) -> QuotaUsage {
    let path = path.map_or_else(
        || format!("(inode {})", quota.root.0),
        |it| fs::path::display(&fs::path::escape(&it)),
    );
    let mut usage = QuotaUsage { directory: volume.path_prefix() + &path, ..QuotaUsage::default() };
    usage.id = format!("{}:{}", volume.name, quota.root.0);
    (usage.used_bytes, usage.max_bytes) = (quota.used_bytes, quota.limits.bytes);
    (usage.used_inodes, usage.max_inodes) = (quota.used_inodes, quota.limits.inodes);
    usage
}

#[async_trait]
impl QuotaReader for Reader {
    async fn quotas(&self, volume: &str) -> Result<Vec<QuotaUsage>, String> {
        let deadline = self.world.clock.now() + TIMEOUT;
        let read = self.world.until(deadline, self.read(volume)).await;
        let read = read.map_err(|_| "the block servers do not answer in time".to_owned())?;
        read.map_err(|failure| format!("{failure:#}"))
    }
}
