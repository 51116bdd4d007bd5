//! The dashboard: the web page, and the gateway through which Prometheus reaches every role.
//!
//! | path | contents |
//! |---|---|
//! | `/`, `/content` | the page, and the part of it that changes |
//! | `/overview.json` | the same as JSON |
//! | `/jobs/ID/` | a job's pages |
//! | `/metrics`, `/health`, `/livez` | the cluster's metrics and verdict; the dashboard's liveness |
//! | `/targets` | the list for Prometheus's HTTP service discovery |
//! | `/targets/ID/NAME` | the endpoints `metrics`, `livez` and `readyz` of one process |
//!
//! With a [secret](Access::secret), these paths start with it. Those for Prometheus and for probes also
//! work without it, so they name no file.

mod access;
mod chart;
mod page;
#[cfg(test)]
mod tests;
mod usage;
mod widgets;

use std::sync::{Arc, Weak};

use axum::{
    Router,
    extract::{Path, State},
    http::{HeaderMap, StatusCode, header},
    middleware,
    response::{Html, IntoResponse as _, Response},
    routing::get,
};
use futures_util::future::join;
use metrics::{Snapshot, catalog};
use parking_lot::Mutex;
use serde_json::{Value, json};
use world::{Listener, World, background};

pub use self::access::{Access, Identity};
use crate::{
    health::{Verdict, assessment::Assessment},
    history,
    http::{self, HttpServer},
    sampler::{Process, Sampler},
    source::Source,
};

/// Job pages have an inline style sheet and no script.
const JOB_PAGE_POLICY: &str =
    "default-src 'none'; style-src 'unsafe-inline'; frame-ancestors 'none'";

const LACKS_SECRET: &str = "open the whole address that the dashboard has printed; for its service, \
                            `sudo journalctl -u plumeria-dashboard` shows that";

/// The state of the dashboard's server.
pub struct Dashboard {
    sampler: Sampler,
    scheme: &'static str,
    /// The path of the page.
    base: String,
    /// The processes at the last time that the coordinators had a leader. During an outage
    /// Prometheus keeps them as targets, and so keeps their history and alerts.
    last_known: Mutex<Vec<Process>>,
}

type Shared = State<Arc<Dashboard>>;

impl Dashboard {
    /// Serves the dashboard of `source`. `access` must have been checked against the listener's
    /// address.
    #[must_use]
    pub fn serve(
        world: &World,
        listener: Box<dyn Listener>,
        access: Access,
        source: Arc<dyn Source>,
    ) -> HttpServer {
        let tls = access.tls_acceptor();
        let base = access.secret.as_ref().map_or_else(|| "/".to_owned(), |it| format!("/{it}/"));
        let dashboard = Arc::new(Self {
            base: base.clone(),
            sampler: Sampler::new(world, source),
            scheme: if tls.is_some() { "https" } else { "http" },
            last_known: Mutex::default(),
        });
        background::spawn(
            world,
            "history",
            record_history(world.clone(), Arc::downgrade(&dashboard)),
        );
        let asset = |media_type: &'static str, text: &'static str| {
            get(move || async move { ([(header::CONTENT_TYPE, media_type)], text) })
        };
        let pages = [
            ("", get(whole_page)),
            ("content", get(content)),
            ("overview.json", get(overview)),
            ("style.css", asset("text/css", include_str!("../assets/style.css"))),
            ("refresh.js", asset("text/javascript", include_str!("../assets/refresh.js"))),
            ("icon.svg", asset("image/svg+xml", include_str!("../assets/icon.svg"))),
            ("jobs/{job}/", get(job_status)),
            ("jobs/{job}/{*page}", get(job_page)),
            ("health", get(health)),
        ];
        let endpoints = [
            ("metrics", get(cluster_metrics)),
            ("livez", get(|| async { "ok\n" })),
            ("targets", get(targets)),
            ("targets/{id}/{name}", get(process_endpoint)),
        ];
        let mut router = Router::new();
        for (path, handler) in pages.into_iter().chain(endpoints.clone()) {
            router = router.route(&format!("{base}{path}"), handler);
        }
        if access.secret.is_some() {
            for (path, handler) in endpoints.into_iter().chain([("health", get(verdict))]) {
                router = router.route(&format!("/{path}"), handler);
            }
            router = router.fallback(async || http::text(StatusCode::FORBIDDEN, LACKS_SECRET));
        }
        let guard = middleware::from_fn_with_state(Arc::new(access), access::guard);
        HttpServer::start(world, listener, router.layer(guard).with_state(dashboard), tls).at(&base)
    }
}

/// Samples the load until the server is dropped, whether or not anyone has the page open.
async fn record_history(world: World, dashboard: Weak<Dashboard>) {
    loop {
        let Some(dashboard) = dashboard.upgrade() else { return };
        dashboard.sampler.record_history().await;
        drop(dashboard);
        world.clock.sleep(history::INTERVAL).await;
    }
}

fn json_response(value: &impl serde::Serialize) -> Response {
    let text = serde_json::to_string(value).unwrap_or_default();
    ([(header::CONTENT_TYPE, "application/json")], text).into_response()
}

async fn whole_page(State(dashboard): Shared) -> Html<String> {
    Html(page::document(&*dashboard.sampler.overview(true).await).into_string())
}

async fn content(State(dashboard): Shared) -> Html<String> {
    Html(page::content(&*dashboard.sampler.overview(true).await).into_string())
}

async fn overview(State(dashboard): Shared) -> Response {
    json_response(&*dashboard.sampler.overview(true).await)
}

async fn job_status(dashboard: Shared, Path(job): Path<String>) -> Response {
    job_page(dashboard, Path((job, String::new()))).await
}

async fn job_page(State(dashboard): Shared, Path((job, page)): Path<(String, String)>) -> Response {
    if let Ok(job) = u64::from_str_radix(&job, 16) {
        let cluster = dashboard.sampler.cluster().await;
        let base = format!("{}jobs/{job:016x}/", dashboard.base);
        let found = dashboard.sampler.source().job_page(&cluster, job, &base, &page).await;
        if let Some((media_type, body)) = found {
            let policy = (header::CONTENT_SECURITY_POLICY, JOB_PAGE_POLICY);
            return ([(header::CONTENT_TYPE, media_type), policy], body).into_response();
        }
    }
    http::text(StatusCode::NOT_FOUND, "no running worker knows this job or page")
}

async fn cluster_metrics(State(dashboard): Shared) -> Response {
    let (cluster, conditions) = dashboard.sampler.observe().await;
    let mut snapshot = Snapshot::default();
    Assessment::of(&cluster, &conditions).collect_metrics(&mut snapshot);
    cluster.collect_metrics(&mut snapshot);
    conditions.collect_metrics(&cluster, &mut snapshot);
    if !cluster.is_leaderless {
        let jobs = dashboard.sampler.source().jobs(&cluster, false);
        let (jobs, usage) = join(jobs, dashboard.sampler.usage()).await;
        usage.iter().for_each(|usage| usage.collect_metrics(&mut snapshot));
        snapshot.set(&catalog::JOBS_RUNNING, jobs.len() as u64);
    }
    http::metrics(&snapshot)
}

async fn assess(dashboard: &Dashboard) -> (StatusCode, Assessment) {
    let (cluster, conditions) = dashboard.sampler.observe().await;
    let assessment = Assessment::of(&cluster, &conditions);
    let is_out = assessment.health.state == Verdict::Unavailable;
    (if is_out { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::OK }, assessment)
}

async fn health(State(dashboard): Shared) -> Response {
    let (code, assessment) = assess(&dashboard).await;
    (code, json_response(&assessment)).into_response()
}

/// As [`health`], without the texts, which name files.
async fn verdict(State(dashboard): Shared) -> Response {
    let (code, assessment) = assess(&dashboard).await;
    (code, json_response(&json!({ "state": assessment.health.state }))).into_response()
}

/// All targets have the address under which the caller has reached this server.
async fn targets(State(dashboard): Shared, headers: HeaderMap) -> Response {
    let host = headers.get(header::HOST).and_then(|host| host.to_str().ok());
    let target = |instance: &str, role: &str, domain: &str, path: String| {
        let labels = json!({
            "instance": instance,
            "role": role,
            "domain": domain,
            "__scheme__": dashboard.scheme,
            "__metrics_path__": path,
        });
        json!({ "targets": [host], "labels": labels })
    };
    let cluster = dashboard.sampler.cluster().await;
    let mut known = dashboard.last_known.lock();
    if !cluster.is_leaderless || known.is_empty() {
        *known = Process::all(&cluster);
    }
    let processes = known.iter().map(|process| {
        let domain = process.server.as_ref().map_or("", |server| &server.domain);
        target(
            &process.name,
            process.role.key(),
            domain,
            format!("/targets/{}/metrics", process.id),
        )
    });
    let cluster = target("cluster", "cluster", "", "/metrics".to_owned());
    json_response(&std::iter::once(cluster).chain(processes).collect::<Vec<Value>>())
}

async fn process_endpoint(
    State(dashboard): Shared,
    Path((id, name)): Path<(String, String)>,
) -> Response {
    let cluster = dashboard.sampler.cluster().await;
    let report = match Process::all(&cluster).iter().find(|process| process.id == id) {
        Some(process) => dashboard.sampler.report(process).await,
        None if cluster.is_leaderless => Err("the coordinators have no leader".to_owned()),
        None => return http::text(StatusCode::NOT_FOUND, "no such process: see /targets"),
    };
    http::endpoint(&name, report)
}
