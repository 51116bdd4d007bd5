//! Serves an axum router on a listener of the [`World`], with limits on idle and slow peers.

use std::time::Duration;

use axum::{
    Router,
    body::Body,
    http::{Request, StatusCode, header},
    response::{IntoResponse, Response},
};
use metrics::Snapshot;
use tokio_rustls::TlsAcceptor;
use tower::ServiceExt as _;
use wire::{HttpOptions, serve_http};
use world::{Address, Listener, World, background::Owned};

use crate::report::Report;

/// The maximum size of a request's headers. Browsers send the cookies of all ports of a host.
const MAX_REQUEST_BYTES: usize = 64 << 10;
/// The time limit for a connection, which serves one request.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(30);

/// An HTTP server, which runs until it is dropped.
pub struct HttpServer {
    url: String,
    _task: Owned,
}

impl HttpServer {
    pub(crate) fn start(
        world: &World,
        listener: Box<dyn Listener>,
        router: Router,
        tls: Option<TlsAcceptor>,
    ) -> Self {
        let url = match listener.address() {
            address @ Address::Unix(_) => address.to_string(),
            address => format!("http{}://{address}/", if tls.is_some() { "s" } else { "" }),
        };
        let options = HttpOptions {
            tls,
            max_request_bytes: MAX_REQUEST_BYTES,
            timeout: CONNECTION_TIMEOUT,
            title_case: false,
        };
        let respond = move |request: Request<_>| router.clone().oneshot(request.map(Body::new));
        Self { url, _task: serve_http(world, listener, options, respond) }
    }

    /// Moves the root page to `path`, which starts with a slash.
    pub(crate) fn at(mut self, path: &str) -> Self {
        self.url += &path[1..];
        self
    }

    /// The URL of the root page.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.url
    }
}

/// A plain text response of one line.
pub(crate) fn text(code: StatusCode, line: &str) -> Response {
    (code, format!("{line}\n")).into_response()
}

pub(crate) fn metrics(snapshot: &Snapshot) -> Response {
    ([(header::CONTENT_TYPE, metrics::CONTENT_TYPE)], snapshot.to_text()).into_response()
}

/// The response of a role's endpoint `metrics`, `livez` or `readyz`.
pub(crate) fn endpoint(name: &str, report: Result<Report, String>) -> Response {
    match (name, report) {
        ("metrics", Ok(report)) => metrics(&report.metrics),
        ("readyz", Ok(Report { not_ready: Some(reason), .. }))
        | ("metrics" | "livez" | "readyz", Err(reason)) => {
            text(StatusCode::SERVICE_UNAVAILABLE, &reason)
        }
        ("livez" | "readyz", Ok(_)) => text(StatusCode::OK, "ok"),
        _ => text(StatusCode::NOT_FOUND, "not found: the endpoints are metrics, livez and readyz"),
    }
}
