//! Routes gRPC calls on one listener: checks the caller's identity, then dispatches by service
//! name.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    sync::Arc,
    task::{Context, Poll},
};

use futures_util::future::BoxFuture;
use http::{Request, Response};
use tonic::{
    Status,
    body::Body,
    metadata::{MetadataMap, MetadataValue},
    server::NamedService,
};
use tower::{Service, ServiceExt, util::BoxCloneSyncService};

use crate::{accept::Handshake, error::REFUSED_KEY, identity::Identity};

/// The header that carries the caller's identity.
pub(crate) const PEER_HEADER: &str = "plumeria-peer";

/// The error type of a tonic service, which reports all failures as statuses instead.
pub type ServiceError = Infallible;

type Route = BoxCloneSyncService<Request<Body>, Response<Body>, ServiceError>;

/// Returns the caller's identity as checked by [`crate::Server`], or `None` if the service was
/// called directly within the process.
#[must_use]
pub fn peer<T>(request: &tonic::Request<T>) -> Option<Identity> {
    request.extensions().get::<Identity>().copied()
}

/// The services of one listener.
#[derive(Clone)]
pub(crate) struct Routes {
    me: Identity,
    services: Arc<BTreeMap<&'static str, Route>>,
}

/// Collects the services of [`Routes`].
pub(crate) struct RoutesBuilder(BTreeMap<&'static str, Route>);

impl RoutesBuilder {
    pub(crate) fn new() -> Self {
        Self(BTreeMap::new())
    }

    pub(crate) fn add<S>(&mut self, service: S)
    where
        S: Service<Request<Body>, Response = Response<Body>, Error = ServiceError>
            + NamedService
            + Clone
            + Send
            + Sync
            + 'static,
        S::Future: Send + 'static,
    {
        let before = self.0.insert(S::NAME, BoxCloneSyncService::new(service));
        assert!(before.is_none(), "service {} was added twice", S::NAME);
    }

    pub(crate) fn build(self, me: Identity) -> Routes {
        Routes { me, services: Arc::new(self.0) }
    }
}

impl Routes {
    /// Returns the caller's identity if it is compatible.
    fn check(&self, request: &Request<Body>) -> Result<Identity, Status> {
        let header = request.headers().get(PEER_HEADER).and_then(|value| value.to_str().ok());
        let peer = match header {
            Some(text) => self.me.read_header(text),
            None => Err(format!("a call to {} needs the identity header {PEER_HEADER}", self.me)),
        };
        peer.map_err(|reason| {
            let mut metadata = MetadataMap::new();
            if let Ok(name) = MetadataValue::try_from(format!("{} {}", self.me.role, self.me.node))
            {
                metadata.insert(REFUSED_KEY, name);
            }
            Status::with_metadata(tonic::Code::FailedPrecondition, reason, metadata)
        })
    }
}

impl Service<Request<Body>> for Routes {
    type Response = Response<Body>;
    type Error = ServiceError;
    type Future = BoxFuture<'static, Result<Response<Body>, ServiceError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        match self.check(&request) {
            Ok(peer) => request.extensions_mut().insert(peer),
            Err(status) => return error_response(&status),
        };
        // The first call with a valid identity is the handshake of a gRPC connection.
        if let Some(Some(handshake)) = request.extensions().get::<Option<Handshake>>() {
            handshake.complete();
        }
        let name = request.uri().path().split('/').nth(1).unwrap_or_default();
        match self.services.get(name) {
            Some(service) => Box::pin(service.clone().oneshot(request)),
            None => {
                let text = format!("{} does not serve {name}", self.me);
                error_response(&Status::unimplemented(text))
            }
        }
    }
}

fn error_response(status: &Status) -> BoxFuture<'static, Result<Response<Body>, ServiceError>> {
    let response = status.clone().into_http();
    Box::pin(async move { Ok(response) })
}
