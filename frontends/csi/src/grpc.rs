//! Serves gRPC on a Unix socket to the programs of Kubernetes, which `wire` would refuse for their
//! lack of an identity.

pub(crate) mod authority;

use std::{
    io,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use client::failure::{Kind, OrFail as _, Outcome};
use futures_util::{TryFutureExt as _, future::BoxFuture, stream};
use http::{Request, Response};
use tokio::io::DuplexStream;
use tonic::{Status, body::Body, server::NamedService};
use tower::{Service, ServiceExt as _, util::BoxCloneSyncService};
use world::{Address, Listener, Stream, Task, World, background};

/// Any process that connects can delete and mount every claim.
const SOCKET_MODE: u32 = 0o660;
const RELAY_BUFFER_BYTES: usize = 64 << 10;
/// The pause after `accept` has failed.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// A service and its name.
#[derive(Clone)]
pub(crate) struct Route(&'static str, BoxCloneSyncService<Request<Body>, Response<Body>, !>);

impl Route {
    pub(crate) fn new<S>(service: S) -> Self
    where
        S: Service<Request<Body>, Response = Response<Body>, Error = !>
            + NamedService
            + Clone
            + Send
            + Sync
            + 'static,
        S::Future: Send + 'static,
    {
        Self(S::NAME, BoxCloneSyncService::new(service))
    }
}

/// A running server. Dropping it removes the socket.
pub(crate) struct Server {
    pub(crate) socket: PathBuf,
    task: Task,
}

impl Server {
    /// Replaces a socket on which nobody listens, and refuses any other file.
    pub(crate) async fn start(world: &World, socket: &Path, routes: Vec<Route>) -> Outcome<Self> {
        let cannot = || format!("cannot serve on {}", socket.display());
        let address = Address::Unix(socket.to_owned());
        let listener = wire::listen(world, &address).await.or_fail(Kind::Failed, cannot)?;
        std::fs::set_permissions(socket, std::fs::Permissions::from_mode(SOCKET_MODE))
            .or_fail(Kind::Failed, cannot)?;
        let incoming = stream::unfold((world.clone(), listener), |(world, listener)| async move {
            let connection = accept(&world, &*listener).await;
            Some((Ok::<_, io::Error>(connection), (world, listener)))
        });
        let service = tower::service_fn(move |request: Request<Body>| dispatch(&routes, request));
        let serve = tonic::transport::Server::builder().serve_with_incoming_shutdown(
            service,
            incoming,
            std::future::pending::<()>(),
        );
        let serve = serve
            .unwrap_or_else(|error| tracing::error!(%error, "CSI server stopped with an error"));
        let task = background::spawn(world, "CSI server", serve);
        Ok(Self { socket: socket.to_owned(), task })
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.socket);
        self.task.abort();
    }
}

fn dispatch(
    routes: &[Route],
    request: Request<Body>,
) -> BoxFuture<'static, Result<Response<Body>, !>> {
    let name = request.uri().path().split('/').nth(1).unwrap_or_default();
    match routes.iter().find(|route| route.0 == name) {
        Some(route) => Box::pin(route.1.clone().oneshot(request)),
        None => {
            let status = Status::unimplemented(format!("this socket does not serve {name}"));
            Box::pin(std::future::ready(Ok(status.into_http())))
        }
    }
}

async fn accept(world: &World, listener: &dyn Listener) -> DuplexStream {
    loop {
        match listener.accept().await {
            Ok(client) => {
                let (near, far) = tokio::io::duplex(RELAY_BUFFER_BYTES);
                world.spawn("CSI connection", relay(client, near));
                return far;
            }
            Err(error) => tracing::warn!(%error, "CSI server cannot accept a connection"),
        }
        world.clock.sleep(RETRY_INTERVAL).await;
    }
}

/// Copies in both directions, until either side closes.
async fn relay(client: Box<dyn Stream>, server: DuplexStream) {
    let (from_client, mut to_client) = tokio::io::split(client);
    let (mut from_server, to_server) = tokio::io::split(server);
    tokio::select! {
        biased;
        _ = tokio::io::copy(&mut from_server, &mut to_client) => {}
        _ = authority::copy_frames(from_client, to_server) => {}
    }
}
