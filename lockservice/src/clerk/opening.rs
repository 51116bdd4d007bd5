//! Opens a session, and starts the clerk's tasks.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::sync::Notify;
use world::{Time, World, background};

use super::{Attachment, Clerk, Config, RETRY_INTERVAL, Shared, tasks, usable_lease};
use crate::{
    protocol::{
        error::Error,
        group::Shard,
        message::{Client, Opened},
        service::Service,
        session_codec,
    },
    registry::{Registry, Store},
};

/// The timeout of a registry call.
const REGISTRY_TIMEOUT: Duration = Duration::from_secs(30);

impl Clerk {
    /// Opens a session. Revocations and recoveries wait until [`Clerk::attach`] is called.
    ///
    /// # Errors
    /// [`Error::Unreachable`] if no leader replies within [`Config::patience`] (30 s by default).
    #[world::compile_once]
    pub async fn open(
        world: World,
        service: Arc<dyn Service>,
        config: Config,
    ) -> Result<Arc<Self>, Error> {
        let main_service = Arc::clone(&service);
        Self::open_with_renewal_service(world, service, config, move |_| main_service).await
    }

    /// Like [`Clerk::open`], with separate connections for lease renewal.
    ///
    /// Renewals run on a dedicated thread, which calls `renewal_service` to create its connections.
    /// The lease is therefore renewed even if the client's main runtime is too busy to serve its
    /// own.
    ///
    /// # Errors
    /// See [`Clerk::open`].
    pub async fn open_with_renewal_service(
        world: World,
        service: Arc<dyn Service>,
        config: Config,
        renewal_service: impl FnOnce(&World) -> Arc<dyn Service> + Send + 'static,
    ) -> Result<Arc<Self>, Error> {
        let client = Client {
            owner: config.owner,
            host: config.host,
            kind: config.kind,
            able: false,
            nonce: session_codec::encode_nonce(world.rng().next_u64()),
        };
        let acquire_timeout = config.patience.unwrap_or(Duration::from_secs(30));
        let deadline = world.clock.now() + acquire_timeout;
        loop {
            let sent = world.clock.now();
            let open = service.open(client.clone(), config.replace, deadline);
            match world.until(deadline, open).await {
                Ok(Ok(opened)) => {
                    let acquire_timeout =
                        config.patience.unwrap_or(opened.lease * 3 + Duration::from_secs(30));
                    let clerk = Self::begin(
                        world,
                        service,
                        opened,
                        &client,
                        sent,
                        acquire_timeout,
                        renewal_service,
                    );
                    return Ok(clerk);
                }
                Ok(Err(error @ (Error::Protocol(_) | Error::Denied(_)))) => return Err(error),
                Ok(Err(_)) if world.clock.now() < deadline => {
                    world.clock.sleep(RETRY_INTERVAL).await;
                }
                Ok(Err(_)) | Err(_) => return Err(Error::Unreachable),
            }
        }
    }

    fn begin(
        world: World,
        service: Arc<dyn Service>,
        opened: Opened,
        client: &Client,
        sent: Time,
        acquire_timeout: Duration,
        renewal_service: impl FnOnce(&World) -> Arc<dyn Service> + Send + 'static,
    ) -> Arc<Self> {
        let valid_until = sent + usable_lease(opened.lease);
        let shared = Arc::new(Shared {
            world,
            service,
            session: opened.session,
            nonce: client.nonce,
            namespace: client.profile().namespace(),
            lease: opened.lease,
            acquire_timeout,
            valid_until: AtomicU64::new(valid_until.0),
            messages: AtomicU64::new(1),
            abandoned: AtomicBool::new(false),
            outlasts_outages: AtomicBool::new(false),
            state: Mutex::default(),
            report: Mutex::default(),
            renew: Notify::new(),
            renewal_refused: Notify::new(),
            links: Mutex::default(),
            relay: Mutex::default(),
            tasks: Mutex::default(),
            changed: Notify::new(),
            attachment: Attachment::new(),
        });
        let world = &shared.world;
        let renewing = Arc::clone(&shared);
        world.spawn_dedicated("lock-renew", move |world| {
            let service = renewal_service(&world);
            let renew = tasks::renew(renewing, world.clone(), service, sent);
            background::listed(&world, "session lease", Box::pin(renew))
        });
        shared.open_link(Shard::HOME, Arc::clone(&shared.service));
        let store: Arc<dyn Store> = Arc::clone(&shared.service) as _;
        let registry = Registry::new(world.clone(), store, shared.session, REGISTRY_TIMEOUT);
        Arc::new(Self { shared, idle_release_task: Mutex::default(), registry })
    }
}
