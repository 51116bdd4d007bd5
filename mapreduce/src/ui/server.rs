//! The HTTP server of a job's status page. A secret in its URL keeps other users out. It has no TLS, so
//! the server only listens on local addresses.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::FutureExt as _;
use http_body_util::Full;
use hyper::{
    Method, Request, Response, StatusCode,
    body::Incoming,
    header::{self, HeaderValue},
};
use tokio::sync::{Semaphore, watch};
use wire::{HttpOptions, serve_http};
use world::{Address, World, background::Owned};

use super::pages::JobPages;
use crate::{
    coordinator::job::{Watch, WorkerSet},
    error::Error,
    protocol::progress::JobStatus,
};

/// Maximum size of a request's headers.
const MAX_REQUEST_BYTES: usize = 8 << 10;
/// Time limit for a whole connection.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of pages rendered concurrently.
const MAX_CONCURRENT_RENDERS: usize = 16;
/// Blocks scripts and external resources. The pages need only their inline style sheet.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'";

/// A status page server, which runs until it is dropped.
pub struct StatusPage {
    address: Address,
    base: String,
    _task: Owned,
}

impl StatusPage {
    /// Serves the status published through `watch` at the local address `address`.
    ///
    /// # Errors
    /// If the address is reachable from other hosts or cannot be bound.
    #[world::compile_once]
    pub async fn serve(world: &World, address: &Address, watch: &Watch) -> Result<Self, Error> {
        if !address.is_local() {
            return Err(Error::Spec(format!(
                "the status page has no TLS, and {address} would expose it to \
                 other machines"
            )));
        }
        let listener = world
            .net
            .listen(address)
            .await
            .map_err(|error| Error::disk(format!("listening on {address}"), error))?;
        let address = listener.address();
        let mut secret = [0; 16];
        world.rng().fill(&mut secret);
        let base = format!("/{}/", world::hex::encode(&secret));
        let site = Arc::new(Site {
            base: base.clone(),
            render_slots: Semaphore::new(MAX_CONCURRENT_RENDERS),
            status: watch.page.subscribe(),
            workers: watch.crew.subscribe(),
        });
        let options = HttpOptions {
            tls: None,
            max_request_bytes: MAX_REQUEST_BYTES,
            timeout: CONNECTION_TIMEOUT,
            title_case: true,
        };
        let respond = move |request| Arc::clone(&site).route(request).map(Ok);
        Ok(Self { address, base, _task: serve_http(world, listener, options, respond) })
    }

    /// The URL of the page.
    #[must_use]
    pub fn url(&self) -> String {
        format!("http://{}{}", self.address, self.base)
    }
}

/// The state that all connections share.
struct Site {
    /// The start of every path.
    base: String,
    render_slots: Semaphore,
    status: watch::Receiver<JobStatus>,
    /// `None` until the job has started.
    workers: watch::Receiver<Option<WorkerSet>>,
}

impl Site {
    async fn route(self: Arc<Self>, request: Request<Incoming>) -> Response<Full<Bytes>> {
        // The slot is held only while rendering, because the peer controls how long I/O takes.
        let _slot = self.render_slots.acquire().await;
        if request.method() != Method::GET {
            let body = "only GET is supported\n".to_owned();
            return response(StatusCode::METHOD_NOT_ALLOWED, "text/plain", body);
        }
        let (status, workers) = (self.status.borrow().clone(), self.workers.borrow().clone());
        let logs = workers.as_ref().map(|set| (set.job, &set.peers, &set.workers[..]));
        let Some(path) = request.uri().path().strip_prefix(&self.base) else {
            let body = "open the whole address that the job has printed\n".to_owned();
            return response(StatusCode::FORBIDDEN, "text/plain", body);
        };
        match (JobPages { base: &self.base, status: &status, logs }).render(path).await {
            Some((content_type, body)) => response(StatusCode::OK, content_type, body),
            None => response(StatusCode::NOT_FOUND, "text/plain", "page not found\n".to_owned()),
        }
    }
}

fn response(code: StatusCode, content_type: &'static str, body: String) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::from(body));
    *response.status_mut() = code;
    for (name, value) in [
        (header::CONTENT_TYPE, content_type),
        (header::CACHE_CONTROL, "no-store"),
        (header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY),
        (header::CONNECTION, "close"),
    ] {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use world::World;

    use super::StatusPage;
    use crate::{
        coordinator::job::{Watch, WorkerSet},
        protocol::{
            peers::Peers,
            progress::{Attempt, Failure, JobStatus, LostWorker, Skip},
        },
    };

    async fn get(world: &World, page: &StatusPage, request: &str) -> String {
        let mut stream = world.net.connect(&page.address).await.unwrap();
        stream.write_all(request.replacen('/', &page.base, 1).as_bytes()).await.unwrap();
        let mut text = String::new();
        stream.read_to_string(&mut text).await.unwrap();
        text
    }

    #[tokio::test]
    async fn idle_connections_do_not_delay_a_request() {
        let world = World::real();
        let watch = Watch::default();
        let page =
            StatusPage::serve(&world, &"127.0.0.1:0".parse().unwrap(), &watch).await.unwrap();
        let mut idle = Vec::new();
        for _ in 0..2 * super::MAX_CONCURRENT_RENDERS {
            idle.push(world.net.connect(&page.address).await.unwrap());
        }
        assert!(get(&world, &page, "GET / HTTP/1.1\r\n\r\n").await.starts_with("HTTP/1.1 200"));
        // The oldest connection has not timed out, so the request did not wait for a timeout.
        let mut text = String::new();
        idle[0].write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
        idle[0].read_to_string(&mut text).await.unwrap();
        assert!(text.starts_with("HTTP/1.1 403"), "the request lacks the secret");
    }

    #[tokio::test]
    async fn page_shows_job_and_escapes_text() {
        let world = World::real();
        let view = JobStatus {
            name: "<script>alert(1)</script>".to_owned(),
            attempts: vec![Attempt {
                task: "map 7".to_owned(),
                label: "m-00007-0".to_owned(),
                thousandths: 420,
                ..Attempt::default()
            }],
            failures: vec![Failure { reason: "a & b".to_owned(), ..Failure::default() }],
            skips: [("map 3", false), ("reduce 1", true)]
                .map(|(task, group)| {
                    let reason = "<b>bad</b>".to_owned();
                    Skip { task: task.to_owned(), group, record: 12, reason }
                })
                .to_vec(),
            lost: vec![LostWorker {
                worker: "w1".to_owned(),
                how: "fell silent".to_owned(),
                attempts: vec!["map 4 attempt 0".to_owned()],
            }],
            aside: vec!["w2".to_owned()],
            rates: vec![1 << 20, 3 << 20, 2 << 20],
            ..JobStatus::default()
        };
        let watch = Watch::default();
        watch.page.send_replace(view);
        let page =
            StatusPage::serve(&world, &"127.0.0.1:0".parse().unwrap(), &watch).await.unwrap();
        let html = get(&world, &page, "GET / HTTP/1.1\r\nHost: x\r\n\r\n").await;
        assert!(html.starts_with("HTTP/1.1 200 OK"), "{html}");
        for expected in [
            "map 7",
            "42.0 %",
            "a &amp; b",
            "<polyline",
            "&lt;script&gt;",
            &format!("href=\"{}logs/m-00007-0\"", page.base),
            "w1<td>fell silent while running map 4 attempt 0",
            "w2<td>excluded from the job",
            "map 3<td>record 12<td><pre>&lt;b&gt;bad&lt;/b&gt;",
            "reduce 1<td>group 12<td>",
        ] {
            assert!(html.contains(expected), "{expected} is not in {html}");
        }
        assert!(!html.contains("<script"), "{html}");
        let json = get(&world, &page, "GET /view.json HTTP/1.1\r\n\r\n").await;
        assert!(json.contains("\"thousandths\":420"), "{json}");
        assert!(get(&world, &page, "GET /x HTTP/1.1\r\n\r\n").await.contains("404"));
        assert!(get(&world, &page, "POST / HTTP/1.1\r\n\r\n").await.contains("405"));
    }

    #[tokio::test]
    async fn unreachable_logs_are_not_shown_as_empty() {
        let (world, watch) = (World::real(), Watch::default());
        let page =
            StatusPage::serve(&world, &"127.0.0.1:0".parse().unwrap(), &watch).await.unwrap();
        let asked = "GET /logs/m-00001-0 HTTP/1.1\r\n\r\n";
        assert!(get(&world, &page, asked).await.contains("wrote nothing"));
        let peers = Peers::new(&world, None);
        let workers = vec![crate::protocol::peers::WorkerAddress("gone".to_owned())];
        watch.crew.send_replace(Some(WorkerSet { job: 1, peers, workers }));
        let html = get(&world, &page, asked).await;
        assert!(html.contains("gone") && !html.contains("wrote nothing"), "{html}");
    }

    #[tokio::test]
    async fn responses_have_the_security_headers() {
        let (world, watch) = (World::real(), Watch::default());
        let page =
            StatusPage::serve(&world, &"127.0.0.1:0".parse().unwrap(), &watch).await.unwrap();
        for path in ["/", "/view.json", "/logs", "/missing"] {
            let response = get(&world, &page, &format!("GET {path} HTTP/1.1\r\n\r\n")).await;
            let (head, body) = response.split_once("\r\n\r\n").unwrap();
            for expected in [
                "Cache-Control: no-store",
                "Content-Security-Policy: default-src 'none'; style-src 'unsafe-inline'",
                "Connection: close",
                &format!("Content-Length: {}", body.len()),
            ] {
                assert!(head.lines().any(|line| line == expected), "no {expected} in {head}");
            }
        }
    }

    #[tokio::test]
    async fn oversized_and_malformed_requests_fail() {
        let (world, watch) = (World::real(), Watch::default());
        let page =
            StatusPage::serve(&world, &"127.0.0.1:0".parse().unwrap(), &watch).await.unwrap();
        // Exactly the limit, because closing a socket with unread data would reset the connection.
        let length = super::MAX_REQUEST_BYTES + 1 - page.base.len();
        let endless = format!("{:x<length$}", "GET / HTTP/1.1\r\nCookie: ");
        assert!(get(&world, &page, &endless).await.starts_with("HTTP/1.1 431"));
        assert!(get(&world, &page, "nonsense\r\n\r\n").await.starts_with("HTTP/1.1 400"));
    }

    #[tokio::test]
    async fn non_local_address_is_rejected() {
        let watch = Watch::default();
        let refused =
            StatusPage::serve(&World::real(), &"0.0.0.0:0".parse().unwrap(), &watch).await;
        assert!(refused.err().unwrap().to_string().contains("other machines"));
    }
}
