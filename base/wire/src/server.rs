//! The gRPC server, the handle that stops a server, and the check on listen addresses.

use std::{io, sync::Arc, time::Duration};

use futures_util::{StreamExt as _, stream};
use http::{Request, Response};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{body::Body, server::NamedService};
use tower::Service;
use world::{Address, Listener, Time, World, background};

use crate::{
    accept::Acceptor,
    auth::Rules,
    error::Error,
    identity::Identity,
    routes::{ConnectionInfo, Routes, RoutesBuilder, ServiceError},
    shutdown::{AbortableStream, Shutdown},
    timing::{GRPC_PING_INTERVAL, GRPC_SERVER_PING_TIMEOUT},
    tls::{self, Caller},
};

/// Rejects addresses that other machines can reach, unless `insecure` is set. A server needs no
/// such check if [`tls::is_required`].
///
/// # Errors
/// [`Error::Exposed`] names the address and the remedy.
pub fn check_exposure(address: &Address, insecure: bool) -> Result<(), Error> {
    if insecure || address.is_local() {
        return Ok(());
    }
    Err(Error::Exposed { address: address.to_string() })
}

/// Binds a listener. The error names the address and a remedy.
///
/// # Errors
/// [`Error::Listen`].
pub async fn listen(world: &World, address: &Address) -> Result<Box<dyn Listener>, Error> {
    world.net.listen(address).await.map_err(|error| {
        let remedy = match error.kind() {
            io::ErrorKind::AddrInUse => {
                " (another process listens there: stop it or choose another address)"
            }
            io::ErrorKind::NotFound => " (create its directory first)",
            _ => "",
        };
        Error::Listen { address: address.to_string(), reason: format!("{error}{remedy}") }
    })
}

/// A builder for a gRPC server with several services on one listener.
pub struct Server {
    world: World,
    me: Identity,
    routes: RoutesBuilder,
    rules: Rules,
    unavailable: Option<Arc<str>>,
}

impl Server {
    /// Creates a server with no services.
    #[must_use]
    pub fn new(world: &World, me: Identity) -> Self {
        Self {
            world: world.clone(),
            me,
            routes: RoutesBuilder::new(),
            rules: Rules::new(),
            unavailable: None,
        }
    }

    /// Adds a generated server (`wire::limits!(LocksServer::new(...))`).
    ///
    /// # Panics
    /// If the same service is added twice.
    #[must_use]
    pub fn service<S>(mut self, service: S) -> Self
    where
        S: Service<Request<Body>, Response = Response<Body>, Error = ServiceError>
            + NamedService
            + Clone
            + Send
            + Sync
            + 'static,
        S::Future: Send + 'static,
    {
        self.routes.add(service);
        self
    }

    /// Adds rules for TLS callers, who are denied every method that has none.
    #[must_use]
    pub fn rules(self, rules: Rules) -> Self {
        Self { rules: self.rules.merge(rules), ..self }
    }

    /// Answers calls of all other services as a server that is temporarily unavailable, so that their
    /// callers try another one.
    #[must_use]
    pub fn others_unavailable(self, reason: &str) -> Self {
        Self { unavailable: Some(reason.into()), ..self }
    }

    /// Listens on `address` and serves.
    ///
    /// # Errors
    /// [`Error::Listen`].
    pub async fn serve(self, address: &Address) -> Result<ServerHandle, Error> {
        let listener = listen(&self.world, address).await?;
        Ok(self.serve_on(listener))
    }

    /// Serves on an already bound listener.
    pub fn serve_on(self, listener: Box<dyn Listener>) -> ServerHandle {
        let (handle, stopping, done) = ServerHandle::new(&self.world, listener.address());
        let routes = self.routes.build(self.me, self.rules, self.unavailable);
        let world = self.world.clone();
        background::spawn(&self.world, "grpc server", async move {
            accept_all(world, routes, listener, stopping).await;
            let _ = done.send(true);
        });
        handle
    }
}

/// Returns the listener's connections. Each TLS handshake runs in its own task.
fn incoming(
    world: World,
    listener: Box<dyn Listener>,
    stopping: watch::Receiver<Shutdown>,
) -> impl futures_util::Stream<Item = io::Result<AbortableStream<ConnectionInfo>>> {
    let address = listener.address();
    let accepted = stream::unfold(Acceptor::new(&world, listener), |acceptor| async {
        Some((acceptor.accept().await, acceptor))
    });
    let (sender, secured) = mpsc::channel(16);
    let plain = accepted.filter_map(move |(stream, handshake)| {
        let (stopping, mut signal, pending) =
            (stopping.clone(), stopping.clone(), handshake.clone());
        let finish = move |stream, caller| {
            AbortableStream::new(stream, stopping).with_info(ConnectionInfo { handshake, caller })
        };
        let Some(credentials) = tls::server_credentials(&world, &address) else {
            return std::future::ready(Some(finish(stream, Caller::Trusted)));
        };
        let (context, sender) = (world.clone(), sender.clone());
        world.spawn("tls handshake", async move {
            let accepted = tokio::select! {
                biased;
                accepted = tls::accept(&context, &credentials, stream, &pending) => accepted,
                _ = signal.wait_for(|stop| *stop != Shutdown::No) => None,
            };
            if let Some((stream, caller)) = accepted {
                // Sending fails only if the server has stopped.
                let _ = sender.send(finish(stream, caller)).await;
            }
        });
        std::future::ready(None)
    });
    stream::select(plain, ReceiverStream::new(secured)).map(Ok)
}

async fn accept_all(
    world: World,
    routes: Routes,
    listener: Box<dyn Listener>,
    stopping: watch::Receiver<Shutdown>,
) {
    let address = listener.address();
    let incoming = incoming(world, listener, stopping.clone());
    let mut signal = stopping;
    let stopped = async move {
        // An error means that the handle was dropped, which also stops the server.
        let _ = signal.wait_for(|stop| *stop != Shutdown::No).await;
    };
    let served = tonic::transport::Server::builder()
        .initial_stream_window_size(4 << 20)
        .initial_connection_window_size(16 << 20)
        .max_frame_size(1 << 20)
        .max_concurrent_streams(4096)
        // By default, twenty calls that time out at a busy server cost their connection.
        .http2_max_pending_accept_reset_streams(Some(4096))
        .http2_keepalive_interval(Some(GRPC_PING_INTERVAL))
        .http2_keepalive_timeout(Some(GRPC_SERVER_PING_TIMEOUT))
        .serve_with_incoming_shutdown(routes, incoming, stopped)
        .await;
    if let Err(error) = served {
        tracing::error!(%address, %error, "gRPC server stopped with an error");
    }
}

/// A running gRPC or bulk server. Dropping the handle stops the server and aborts its connections.
#[must_use = "dropping it stops the server"]
pub struct ServerHandle {
    world: World,
    address: Address,
    stop: watch::Sender<Shutdown>,
    done: watch::Receiver<bool>,
}

impl ServerHandle {
    pub(crate) fn new(
        world: &World,
        address: Address,
    ) -> (Self, watch::Receiver<Shutdown>, watch::Sender<bool>) {
        let (stop, stopping) = watch::channel(Shutdown::No);
        let (done, ended) = watch::channel(false);
        (Self { world: world.clone(), address, stop, done: ended }, stopping, done)
    }

    /// Returns the listen address.
    #[must_use]
    pub fn address(&self) -> &Address {
        &self.address
    }

    /// Stops listening, lets calls in flight complete until `deadline`, then closes all
    /// connections.
    pub async fn stop(&self, deadline: Time) {
        let mut done = self.done.clone();
        self.stop.send_replace(Shutdown::Graceful);
        if self.world.until(deadline, done.wait_for(|done| *done)).await.is_err() {
            self.stop.send_replace(Shutdown::Now);
            let abort_deadline = self.world.clock.now() + Duration::from_secs(1);
            let _ = self.world.until(abort_deadline, done.wait_for(|done| *done)).await;
        }
    }
}

impl Drop for ServerHandle {
    fn drop(&mut self) {
        self.stop.send_replace(Shutdown::Now);
    }
}
