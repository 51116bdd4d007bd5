//! The HTTP server: accepts connections, authenticates their requests, and passes them to
//! [`Objects`].

mod auth;
mod body;
mod certificate;
mod checks;
mod chunks;
mod connection;
mod error_details;
pub(crate) mod fuzz;
mod keys;
mod origins;
mod pace;
mod slots;
mod socket;
mod stats;

use std::{sync::Arc, time::Duration};

use s3s::service::S3Service;
use wire::Acceptor;
use world::{Listener, Task, Time, World, background, watch};

use self::{
    auth::{Authenticator, Gate},
    checks::check_request,
    slots::Slots,
};
pub use self::{
    certificate::Certificate,
    keys::{Credential, KeyError, KeySource, Keys},
    stats::Stats,
};
use crate::{
    Objects,
    requests::{Dispatcher, Hosts, service_builder},
};

/// The settings of a [`Server`].
#[derive(Clone)]
pub struct ServerOptions {
    /// Serve HTTPS with this certificate.
    pub certificate: Option<Arc<Certificate>>,
    /// `BUCKET.DOMAIN` names a bucket for each of these, and for `localhost`.
    pub domains: Vec<String>,
    /// The web origins whose scripts may send requests, such as `https://example.com`. `*` is all.
    pub allowed_origins: Vec<String>,
    /// The limit on connections that have sent a valid signature.
    pub max_connections: usize,
    /// How long a client may take for the headers of its next request, or for 64 KiB of a body.
    pub client_timeout: Duration,
    /// How long a request waits for the cluster.
    pub outage_timeout: Duration,
}

impl Default for ServerOptions {
    fn default() -> Self {
        Self {
            certificate: None,
            domains: Vec::new(),
            allowed_origins: Vec::new(),
            max_connections: 512,
            client_timeout: Duration::from_secs(60),
            // Amazon's SDKs give up after a minute of silence.
            outage_timeout: Duration::from_secs(50),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Serving,
    /// Requests in flight may finish.
    Draining,
    Stopped,
}

/// What all connections share.
struct Shared {
    world: World,
    service: S3Service,
    region: String,
    options: ServerOptions,
    slots: Slots,
    stats: Arc<Stats>,
    phase: watch::Sender<Phase>,
}

impl Shared {
    fn is_serving(&self) -> bool {
        *self.phase.borrow() == Phase::Serving
    }

    async fn wait_for(&self, phase: Phase) {
        drop(self.phase.subscribe().wait_for(|current| *current >= phase).await);
    }
}

/// A running server. It keeps its address until it is dropped.
pub struct Server {
    shared: Arc<Shared>,
    accept_task: Task,
}

impl Server {
    /// Starts serving. The caller must not pass a listener that other machines can reach, unless
    /// `options` has a certificate.
    #[must_use]
    pub fn start(
        world: &World,
        listener: Box<dyn Listener>,
        objects: Objects,
        keys: Arc<Keys>,
        options: ServerOptions,
        stats: Arc<Stats>,
    ) -> Self {
        let authenticator = Authenticator::new(keys, options.outage_timeout);
        let (hosts, region) = (Hosts::new(&options.domains), objects.region().to_owned());
        // This service only checks signatures, and passes every request to the gate.
        let mut service = service_builder(&objects, &hosts);
        service.set_auth(authenticator.clone());
        service.set_route(Gate { authenticator, dispatcher: Dispatcher::new(objects, hosts) });
        let (slots, listener) = Slots::limit(listener, options.max_connections);
        let shared = Arc::new(Shared {
            world: world.clone(),
            service: service.build(),
            region,
            options,
            slots,
            stats,
            phase: watch::Sender::new(Phase::Serving),
        });
        let accept = accept(Arc::clone(&shared), Acceptor::new(world, listener));
        Self { shared, accept_task: background::spawn(world, "s3 server", accept) }
    }

    /// Closes new and idle connections at once, and the others after their current request or at
    /// `deadline`.
    pub async fn drain(&self, deadline: Time) {
        let Shared { world, phase, stats, .. } = &*self.shared;
        phase.send_replace(Phase::Draining);
        if world.until(deadline, stats.wait_for_no_connections()).await.is_err() {
            tracing::warn!("S3 gateway is stopping before all requests have ended; they fail");
        }
        phase.send_replace(Phase::Stopped);
        stats.wait_for_no_connections().await;
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.accept_task.abort();
        self.shared.phase.send_replace(Phase::Stopped);
    }
}

async fn accept(shared: Arc<Shared>, acceptor: Acceptor) {
    loop {
        let (stream, handshake) = acceptor.accept().await;
        if shared.is_serving() {
            let serve = connection::serve(Arc::clone(&shared), stream, handshake);
            shared.world.spawn("s3 connection", serve);
        }
    }
}
