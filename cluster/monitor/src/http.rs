//! Serves an axum router on a listener of the [`World`], with limits on idle and slow peers.

use std::time::Duration;

use axum::{
    Router,
    body::Body,
    http::{Request, StatusCode, header},
    response::{IntoResponse, Response},
};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use metrics::Snapshot;
use tokio_rustls::TlsAcceptor;
use tower::ServiceExt as _;
use wire::{Acceptor, Handshake};
use world::{Address, Listener, Stream, Task, World};

use crate::report::Report;

/// The maximum size of a request's headers. Browsers send the cookies of all ports of a host.
const MAX_REQUEST_BYTES: usize = 64 << 10;
/// The time limit for a connection, which serves one request.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(30);

/// An HTTP server, which runs until it is dropped.
pub struct HttpServer {
    url: String,
    task: Task,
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
        let context = world.clone();
        let task = world.spawn("http server", async move {
            let acceptor = Acceptor::new(&context, listener);
            loop {
                let (stream, handshake) = acceptor.accept().await;
                let served = serve(stream, handshake, router.clone(), tls.clone());
                let (world, deadline) = (context.clone(), context.clock.now() + CONNECTION_TIMEOUT);
                context.spawn("http connection", async move {
                    // Timeouts, disconnects and malformed requests affect only this client.
                    let _ = world.until(deadline, served).await;
                });
            }
        });
        Self { url, task }
    }

    /// The URL of the root page.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.url
    }
}

impl Drop for HttpServer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn serve(
    stream: Box<dyn Stream>,
    handshake: Handshake,
    router: Router,
    tls: Option<TlsAcceptor>,
) -> Option<()> {
    let stream: Box<dyn Stream> = match tls {
        Some(tls) => Box::new(tls.accept(stream).await.ok()?),
        None => stream,
    };
    let service = service_fn(|request: Request<Incoming>| {
        handshake.complete();
        router.clone().oneshot(request.map(Body::new))
    });
    let connection = http1::Builder::new()
        .keep_alive(false)
        .half_close(true)
        .max_buf_size(MAX_REQUEST_BYTES)
        // The caller's deadline also limits reading the headers.
        .header_read_timeout(None)
        .serve_connection(TokioIo::new(stream), service);
    connection.await.ok()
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
