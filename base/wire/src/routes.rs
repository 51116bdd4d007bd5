//! Routes gRPC calls on one listener: checks the caller's identity and rights, then dispatches by
//! service name.

use std::{
    collections::BTreeMap,
    sync::Arc,
    task::{Context, Poll},
};

use futures_util::future::BoxFuture;
use http::{Request, Response};
use tonic::{Code, Status, body::Body, server::NamedService};
use tower::{Service, ServiceExt, util::BoxCloneSyncService};

use crate::{
    accept::Handshake,
    auth::{Principal, Rules},
    error::refusal_status,
    identity::Identity,
    tls::Caller,
};

/// The header that carries the caller's identity.
pub(crate) const PEER_HEADER: &str = "plumeria-peer";

/// The error type of a tonic service, which reports all failures as statuses instead.
pub type ServiceError = !;

type Route = BoxCloneSyncService<Request<Body>, Response<Body>, ServiceError>;

/// What tonic attaches to every request of an accepted connection.
#[derive(Clone)]
pub(crate) struct ConnectionInfo {
    pub(crate) handshake: Handshake,
    pub(crate) caller: Caller,
}

/// Returns the caller's identity as checked by [`crate::Server`], or `None` if the service was
/// called directly within the process.
#[must_use]
pub fn peer<T>(request: &tonic::Request<T>) -> Option<Identity> {
    request.extensions().get::<Identity>().copied()
}

/// Returns the holder of the caller's certificate, or [`Principal::anonymous`] for a TLS caller
/// without one. `None` means a Unix socket, plain TCP or a direct call, which have all rights.
#[must_use]
pub fn principal<T>(request: &tonic::Request<T>) -> Option<Arc<Principal>> {
    request.extensions().get::<Arc<Principal>>().cloned()
}

/// The services of one listener.
#[derive(Clone)]
pub(crate) struct Routes {
    me: Identity,
    services: Arc<BTreeMap<&'static str, Route>>,
    rules: Arc<Rules>,
    /// Why the other services are unavailable for now. `None` if the process has no others.
    unavailable: Option<Arc<str>>,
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

    pub(crate) fn build(self, me: Identity, rules: Rules, unavailable: Option<Arc<str>>) -> Routes {
        Routes { me, services: Arc::new(self.0), rules: Arc::new(rules), unavailable }
    }
}

impl Routes {
    /// Checks the caller's identity and rights, and attaches both to `request`.
    fn admit(&self, request: &mut Request<Body>) -> Result<(), Status> {
        let refuse = |reason: String| {
            let server = format!("{} {}", self.me.role, self.me.node);
            refusal_status(Code::FailedPrecondition, &server, reason)
        };
        let header = request.headers().get(PEER_HEADER).and_then(|value| value.to_str().ok());
        let peer = match header {
            Some(text) => self.me.read_header(text),
            None => Err(format!("a call to {} needs the identity header {PEER_HEADER}", self.me)),
        };
        let peer = peer.map_err(refuse)?;
        let Some(connection) = request.extensions().get::<ConnectionInfo>() else {
            return Err(Status::internal("the request belongs to no connection"));
        };
        let principal = connection.caller.admit(peer).map_err(refuse)?;
        // The first call with a valid identity is the handshake of a gRPC connection. A connection
        // without a certificate stays pending, so that it times out and cannot evict a client.
        if principal.as_ref().is_none_or(|principal| !principal.is_anonymous()) {
            connection.handshake.complete();
        }
        if let Some(principal) = principal {
            let (service, method) = service_and_method(request);
            if self.services.contains_key(service) {
                self.rules.check(&principal, service, method)?;
            }
            request.extensions_mut().insert(principal);
        }
        request.extensions_mut().insert(peer);
        Ok(())
    }
}

fn service_and_method(request: &Request<Body>) -> (&str, &str) {
    let path = request.uri().path();
    let path = path.strip_prefix('/').unwrap_or(path);
    path.split_once('/').unwrap_or((path, ""))
}

impl Service<Request<Body>> for Routes {
    type Response = Response<Body>;
    type Error = ServiceError;
    type Future = BoxFuture<'static, Result<Response<Body>, ServiceError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        if let Err(status) = self.admit(&mut request) {
            return error_response(&status);
        }
        let (name, _) = service_and_method(&request);
        match (self.services.get(name), &self.unavailable) {
            (Some(service), _) => Box::pin(service.clone().oneshot(request)),
            (None, Some(reason)) => error_response(&Status::unavailable(&**reason)),
            (None, None) => {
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
