//! Handles to the services of a cluster, and the sessions and virtual disks opened through them.

use std::{sync::Arc, time::Duration};

use blockstore::{
    Fence, VirtualDisk,
    client::{Client, ClientConfig},
    map::MapClient,
    protocol::service::Dial,
};
use lockservice::{Clerk, Service, SessionId, clerk};
use world::{Time, World};

use crate::error::{Context as _, Error};

/// The pause between two attempts to open a session.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Creates a lock-service client whose connections are driven by the given world's tasks.
pub type LockServiceFactory = Arc<dyn Fn(&World) -> Arc<dyn Service> + Send + Sync>;

/// The services of a cluster. Each may be remote, in this process, or simulated.
#[derive(Clone)]
pub struct Cluster {
    /// The lock service.
    pub locks: Arc<dyn Service>,
    /// Creates the lock-service client that renews leases. Renewal runs on a dedicated thread with
    /// its own connections, so that a busy client does not lose its lease.
    pub renewal_locks: LockServiceFactory,
    /// The volume map.
    pub map: MapClient,
    /// Opens connections to block servers.
    pub block_servers: Arc<dyn Dial>,
}

impl Cluster {
    /// A cluster whose leases are renewed through `locks` itself. Use this when `locks` has no
    /// network connections, that is, when it is in this process or simulated.
    #[must_use]
    pub fn new(locks: Arc<dyn Service>, map: MapClient, block_servers: Arc<dyn Dial>) -> Self {
        let shared = Arc::clone(&locks);
        Self { locks, renewal_locks: Arc::new(move |_| Arc::clone(&shared)), map, block_servers }
    }

    /// Opens a session without a file system. Revocations wait until the caller has called
    /// [`Clerk::attach`].
    ///
    /// # Errors
    /// [`Error::Unreachable`] if the lock service has no reachable leader; [`Error::Refused`] if
    /// this node's certificate allows no session.
    pub async fn open_session(
        &self,
        world: &World,
        config: clerk::Config,
    ) -> Result<Arc<Clerk>, Error> {
        let factory = Arc::clone(&self.renewal_locks);
        let renewal_locks = move |world: &World| factory(world);
        let locks = Arc::clone(&self.locks);
        let opened =
            Clerk::open_with_renewal_service(world.clone(), locks, config, renewal_locks).await;
        match opened {
            Err(error @ lockservice::Error::Denied(_)) => Err(Error::Refused(error.to_string())),
            opened => opened.or_unreachable("cannot open a session with the lock service"),
        }
    }

    /// Like [`open_session`](Self::open_session), but keeps trying until `deadline` and no longer.
    ///
    /// # Errors
    /// [`Error::Unreachable`] if the lock service refuses the session or has no reachable leader.
    #[world::compile_once]
    pub async fn open_session_until(
        &self,
        world: &World,
        config: clerk::Config,
        deadline: Time,
    ) -> Result<Arc<Clerk>, Error> {
        let attempts = async {
            loop {
                match self.open_session(world, config.clone()).await {
                    Err(Error::Unreachable { source, .. })
                        if source.downcast_ref() == Some(&lockservice::Error::Unreachable) => {}
                    result => return result,
                }
                world.clock.sleep(RETRY_INTERVAL).await;
            }
        };
        let opened = world.until(deadline, attempts).await;
        opened.or_unreachable("cannot open a session with the lock service")?
    }

    /// Opens the virtual disk. Writes carry the fence of `session`, and reads prefer replicas on
    /// `local_host`.
    ///
    /// # Errors
    /// [`Error::Unreachable`] if the volume map cannot be read.
    pub async fn open_disk(
        &self,
        world: &World,
        session: SessionId,
        local_host: Option<String>,
    ) -> Result<Arc<dyn VirtualDisk>, Error> {
        let config = ClientConfig { near: local_host, ..ClientConfig::new(Fence(session.0)) };
        Ok(open_volume(world, &self.map, &self.block_servers, config).await?)
    }
}

/// Opens any volume as a raw disk, without the lock service. The caller must give each writer its
/// own fence.
///
/// # Errors
/// [`Error::Unreachable`] if the volume map cannot be read.
#[world::compile_once]
pub async fn open_volume(
    world: &World,
    map: &MapClient,
    block_servers: &Arc<dyn Dial>,
    config: ClientConfig,
) -> Result<Arc<Client>, Error> {
    Client::open(world, map.clone(), Arc::clone(block_servers), config)
        .await
        .or_unreachable("cannot open the virtual disk")
}
