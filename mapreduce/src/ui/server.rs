//! The HTTP server of a job's status page. The page is read-only and has no authentication, so the
//! server only listens on local addresses.

use std::{io, sync::Arc, time::Duration};

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    sync::{Semaphore, watch},
};
use wire::{Acceptor, Handshake};
use world::{Address, Stream, Task, World};

use super::html;
use crate::{
    coordinator::job::{Watch, WorkerSet},
    error::Error,
    protocol::{progress::JobStatus, query},
};

/// Maximum size of a request's headers.
const MAX_REQUEST_BYTES: usize = 8 << 10;
/// Time limit for a whole connection.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of pages rendered concurrently.
const MAX_CONCURRENT_RENDERS: usize = 16;
const HTML: &str = "text/html; charset=utf-8";
/// The path of the page with all logs. Appending `/LABEL` selects one attempt.
const LOGS_PATH: &str = "/logs";

/// A status page server, which runs until it is dropped.
pub struct StatusPage {
    address: Address,
    task: Task,
}

impl StatusPage {
    /// Serves the status published through `watch` at the local address `address`.
    ///
    /// # Errors
    /// If the address is reachable from other hosts or cannot be bound.
    pub async fn serve(world: &World, address: &Address, watch: &Watch) -> Result<Self, Error> {
        if !address.is_local() {
            return Err(Error::Spec(format!(
                "the status page has no authentication, and {address} would expose it to \
                 other machines"
            )));
        }
        let listener = world
            .net
            .listen(address)
            .await
            .map_err(|error| Error::disk(format!("listening on {address}"), error))?;
        let address = listener.address();
        let own = world.clone();
        let (view, crew) = (watch.page.subscribe(), watch.crew.subscribe());
        let task = world.spawn("status-page", async move {
            let slots = Arc::new(Semaphore::new(MAX_CONCURRENT_RENDERS));
            let acceptor = Acceptor::new(&own, listener);
            loop {
                let (stream, handshake) = acceptor.accept().await;
                let slots = slots.clone();
                let (view, crew, world) = (view.clone(), crew.clone(), own.clone());
                own.spawn("status-request", async move {
                    let deadline = world.clock.now() + CONNECTION_TIMEOUT;
                    // A browser that goes away is no failure.
                    let answered = answer(stream, &handshake, &slots, &view, &crew);
                    let _ = world.until(deadline, answered).await;
                });
            }
        });
        Ok(Self { address, task })
    }

    /// The URL of the page.
    #[must_use]
    pub fn url(&self) -> String {
        format!("http://{}/", self.address)
    }
}

impl Drop for StatusPage {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn answer(
    mut stream: Box<dyn Stream>,
    handshake: &Handshake,
    slots: &Semaphore,
    view: &watch::Receiver<JobStatus>,
    crew: &watch::Receiver<Option<WorkerSet>>,
) -> io::Result<()> {
    let mut request = Vec::new();
    while !request.windows(4).any(|four| four == b"\r\n\r\n") {
        if request.len() > MAX_REQUEST_BYTES || stream.read_buf(&mut request).await? == 0 {
            return Ok(());
        }
    }
    handshake.complete();
    // A slot is not held during reads and writes, whose duration the peer controls.
    let slot = slots.acquire().await.map_err(io::Error::other)?;
    let first = request.split(|byte| *byte == b'\r').next().unwrap_or_default();
    let first = String::from_utf8_lossy(first);
    let mut words = first.split(' ');
    let view = view.borrow().clone();
    let (status, kind, body) = match (words.next(), words.next()) {
        (Some("GET"), Some("/")) => ("200 OK", HTML, html::page(&view)),
        (Some("GET"), Some("/view.json")) => {
            let body = serde_json::to_string(&view).unwrap_or_default();
            ("200 OK", "application/json", body)
        }
        (Some("GET"), Some(path)) if path == LOGS_PATH || path.starts_with("/logs/") => {
            let label = path.strip_prefix("/logs/").unwrap_or_default();
            ("200 OK", HTML, logs(&view, crew, label).await)
        }
        (Some("GET"), _) => ("404 Not Found", "text/plain", "there is no such page\n".to_owned()),
        _ => ("405 Method Not Allowed", "text/plain", "only GET\n".to_owned()),
    };
    drop(slot);
    let head = format!(
        "HTTP/1.1 {status}\r\nContent-Type: {kind}\r\nContent-Length: {}\r\nCache-Control: no-store\r\nContent-Security-Policy: default-src 'none'; style-src 'unsafe-inline'\r\nConnection: close\r\n\r\n",
        body.len()
    );
    stream.write_all(head.as_bytes()).await?;
    stream.write_all(body.as_bytes()).await?;
    stream.shutdown().await
}

/// Renders the logs of the job, or of the attempt `label`.
async fn logs(view: &JobStatus, crew: &watch::Receiver<Option<WorkerSet>>, label: &str) -> String {
    let crew = crew.borrow().clone();
    let Some(WorkerSet { job, peers, workers }) = crew else { return html::logs(view, label, &[]) };
    match query::logs(&peers, &workers, job).await {
        Ok(mut logs) => {
            logs.retain(|log| label.is_empty() || log.label == label);
            html::logs(view, label, &logs)
        }
        Err(error) => html::failed(view, &error),
    }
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
        stream.write_all(request.as_bytes()).await.unwrap();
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
        assert!(text.starts_with("HTTP/1.1 200"));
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
            "href=\"/logs/m-00007-0\"",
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
    async fn non_local_address_is_rejected() {
        let watch = Watch::default();
        let refused =
            StatusPage::serve(&World::real(), &"0.0.0.0:0".parse().unwrap(), &watch).await;
        assert!(refused.err().unwrap().to_string().contains("other machines"));
    }
}
