//! The HTTP endpoints of a single process: `/metrics`, `/livez` and `/readyz`.

use std::sync::{Arc, OnceLock};

use axum::{
    Router,
    extract::{Path, State},
    http::StatusCode,
    response::Response,
    routing::get,
};
use world::{Listener, World};

use crate::{
    http::{self, HttpServer},
    report::{Report, Reporter},
};

/// Serves the endpoints until it is dropped. The process is live at once, and can be ready only
/// after [`Probes::attach`].
pub struct Probes {
    shared: Arc<Shared>,
    server: HttpServer,
}

struct Shared {
    reporter: OnceLock<Arc<dyn Reporter>>,
    is_trusted: bool,
}

impl Probes {
    /// Starts serving. Unless the network `is_trusted`, a caller learns only whether the process is
    /// live and ready.
    #[must_use]
    pub fn start(world: &World, listener: Box<dyn Listener>, is_trusted: bool) -> Self {
        let shared = Arc::new(Shared { reporter: OnceLock::new(), is_trusted });
        let router = Router::new().route("/{name}", get(answer)).with_state(Arc::clone(&shared));
        Self { shared, server: HttpServer::start(world, listener, router, None) }
    }

    /// Connects the endpoints to the role, which has started.
    pub fn attach(&self, reporter: Arc<dyn Reporter>) {
        self.shared.reporter.get_or_init(|| reporter);
    }

    /// The URL below which the endpoints are.
    #[must_use]
    pub fn url(&self) -> &str {
        self.server.url()
    }
}

async fn answer(State(shared): State<Arc<Shared>>, Path(name): Path<String>) -> Response {
    let starting = || Report { not_ready: Some("starting".to_owned()), ..Report::default() };
    let mut report = shared.reporter.get().map_or_else(starting, |reporter| reporter.report());
    if !shared.is_trusted {
        if name == "metrics" {
            let reason = "other machines get metrics from `plumeria dashboard`, or from here if \
                          the process has --exposure insecure";
            return http::text(StatusCode::FORBIDDEN, reason);
        }
        report.not_ready = report.not_ready.map(|_| "not ready".to_owned());
    }
    http::endpoint(&name, Ok(report))
}
