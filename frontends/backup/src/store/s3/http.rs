//! The HTTP client for S3. It ends a request that makes no progress, and corrects the answers that
//! `object_store` would misread.
//!
//! The client of `object_store` does not show the progress of an upload, so this module builds its own.

use std::{fmt, sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt as _, stream};
use http_body_util::BodyExt as _;
use object_store::{
    ClientConfigKey, ClientOptions,
    client::{
        HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
    },
};
use parking_lot::Mutex;
use reqwest::{Body, Certificate, NoProxy, Proxy, StatusCode, header::CONTENT_RANGE};
use world::{Time, World};

use super::{LIST_REMEDY, element};

/// The unit in which the progress of an upload is seen.
const UPLOAD_STEP_BYTES: usize = 16 << 10;
/// How long the send buffers may take to drain: 4 MiB at 32 KiB/s.
const MAX_DRAIN_TIME: Duration = Duration::from_secs(128);

/// How long a request may make no progress. As an extension of a request, it replaces the default.
#[derive(Clone, Copy, Debug)]
pub(super) struct StallTimeout(pub(super) Duration);

/// A failure after which another attempt may succeed.
#[derive(Debug, thiserror::Error)]
pub(super) enum Transient {
    #[error("the request made no progress for {} s", .0.as_secs())]
    Stalled(Duration),
    #[error("the connection failed")]
    Connection(#[source] reqwest::Error),
    #[error("the server answered {status}: {body}")]
    Answer { status: StatusCode, body: String },
}

impl From<Transient> for HttpError {
    fn from(cause: Transient) -> Self {
        Self::new(HttpErrorKind::Request, cause)
    }
}

#[derive(Clone)]
pub(super) struct Connector {
    world: World,
    stall_timeout: StallTimeout,
}

impl Connector {
    pub(super) fn new(world: &World, stall_timeout: StallTimeout) -> Self {
        Self { world: world.clone(), stall_timeout }
    }
}

impl fmt::Debug for Connector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connector").finish_non_exhaustive()
    }
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let client = build_client(options)
            .map_err(|error| object_store::Error::Generic { store: "S3", source: error.into() })?;
        Ok(HttpClient::new(Service { connector: self.clone(), client }))
    }
}

/// Applies the options for TLS and proxies.
fn build_client(options: &ClientOptions) -> reqwest::Result<reqwest::Client> {
    let value = |key| options.get_config_value(&key);
    let is_set = |key| {
        let is_true = |text: String| matches!(&*text, "1" | "true" | "on" | "yes" | "y");
        value(key).map(|text| text.to_ascii_lowercase()).is_some_and(is_true)
    };
    let mut builder = reqwest::Client::builder()
        .user_agent(concat!("plumeria/", env!("CARGO_PKG_VERSION")))
        .http1_only()
        .https_only(!is_set(ClientConfigKey::AllowHttp))
        .tls_danger_accept_invalid_certs(is_set(ClientConfigKey::AllowInvalidCertificates));
    if let Some(url) = value(ClientConfigKey::ProxyUrl) {
        let excluded = value(ClientConfigKey::ProxyExcludes);
        let excluded = excluded.and_then(|hosts| NoProxy::from_string(&hosts));
        builder = builder.proxy(Proxy::all(url)?.no_proxy(excluded));
    }
    let proxy_ca = value(ClientConfigKey::ProxyCaCertificate);
    let proxy_ca = proxy_ca.map(|pem| Certificate::from_pem(pem.as_bytes())).transpose()?;
    if is_set(ClientConfigKey::NoSystemCertificates) {
        builder.tls_certs_only(proxy_ca).build()
    } else {
        builder.tls_certs_merge(proxy_ca).build()
    }
}

#[derive(Debug)]
struct Service {
    connector: Connector,
    client: reqwest::Client,
}

#[async_trait]
impl HttpService for Service {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let Connector { world, stall_timeout } = &self.connector;
        let StallTimeout(timeout) = *request.extensions().get().unwrap_or(stall_timeout);
        let is_listing = request.uri().query().is_some_and(|query| query.contains("list-type="));
        let progress = Progress::start(world, timeout);
        let (head, body) = request.into_parts();
        let body = watched_body(body.collect().await?.to_bytes(), progress.clone());
        let request = self.client.request(head.method, head.uri.to_string());
        let request = request.headers(head.headers).body(body).build();
        let request =
            request.map_err(|error| HttpError::new(HttpErrorKind::InvalidRequest, error))?;
        let (response, body) = tokio::select! {
            biased;
            answer = self.exchange(request, &progress) => {
                answer.map_err(|error| Transient::Connection(error.without_url()))?
            }
            () = progress.stalled() => return Err(Transient::Stalled(timeout).into()),
        };
        interpret(&response, body, is_listing)
    }
}

impl Service {
    async fn exchange(
        &self,
        request: reqwest::Request,
        progress: &Progress,
    ) -> reqwest::Result<(reqwest::Response, Bytes)> {
        let (mut response, mut body) = (self.client.execute(request).await?, BytesMut::new());
        progress.note_received();
        while let Some(part) = response.chunk().await? {
            body.extend_from_slice(&part);
            progress.note_received();
        }
        Ok((response, body.freeze()))
    }
}

fn watched_body(bytes: Bytes, progress: Progress) -> Body {
    if bytes.len() <= UPLOAD_STEP_BYTES {
        return bytes.into();
    }
    let starts = stream::iter((0..bytes.len()).step_by(UPLOAD_STEP_BYTES));
    Body::wrap_stream(starts.map(move |start| {
        progress.note_sent();
        Ok::<_, !>(bytes.slice(start..bytes.len().min(start + UPLOAD_STEP_BYTES)))
    }))
}

fn interpret(
    response: &reqwest::Response,
    body: Bytes,
    is_listing: bool,
) -> Result<HttpResponse, HttpError> {
    let (mut status, text) = (response.status(), || String::from_utf8_lossy(&body));
    let is_transient = match status {
        StatusCode::BAD_REQUEST => element(&text(), "Code") == Some("RequestTimeout"),
        // A page that is no error of S3 comes from a proxy, and says nothing about the object.
        StatusCode::NOT_FOUND => !body.is_empty() && element(&text(), "Code").is_none(),
        StatusCode::REQUEST_TIMEOUT | StatusCode::CONFLICT | StatusCode::TOO_MANY_REQUESTS => true,
        _ => status.is_server_error() && status != StatusCode::NOT_IMPLEMENTED,
    };
    if is_transient {
        return Err(Transient::Answer { status, body: text().into() }.into());
    }
    if is_listing && status.is_success() && is_cut_short(&text()) {
        let message =
            format!("a listing is truncated and has no token to continue it; {LIST_REMEDY}");
        return Err(HttpError::new_boxed(HttpErrorKind::Decode, message.into()));
    }
    // Some servers, such as `rclone serve s3`, send a requested range with the status 200.
    if status == StatusCode::OK && response.headers().contains_key(CONTENT_RANGE) {
        status = StatusCode::PARTIAL_CONTENT;
    }
    let mut answer = HttpResponse::new(body.into());
    *answer.status_mut() = status;
    answer.headers_mut().clone_from(response.headers());
    Ok(answer)
}

fn is_cut_short(listing: &str) -> bool {
    element(listing, "IsTruncated").is_some_and(|flag| flag.eq_ignore_ascii_case("true"))
        && element(listing, "NextContinuationToken").is_none_or(str::is_empty)
}

/// The time at which a request counts as stalled, unless it advances.
#[derive(Clone)]
struct Progress {
    world: World,
    started: Time,
    timeout: Duration,
    deadline: Arc<Mutex<Time>>,
}

impl Progress {
    fn start(world: &World, timeout: Duration) -> Self {
        let started = world.clock.now();
        let deadline = Arc::new(Mutex::new(started + timeout));
        Self { world: world.clone(), started, timeout, deadline }
    }

    /// Bytes count as sent when they enter the send buffers, and then leave those unseen. The longer
    /// an upload has taken, the slower its line is, and the more time they get.
    fn note_sent(&self) {
        let now = self.world.clock.now();
        *self.deadline.lock() = now + self.timeout + now.since(self.started).min(MAX_DRAIN_TIME);
    }

    fn note_received(&self) {
        *self.deadline.lock() = self.world.clock.now() + self.timeout;
    }

    async fn stalled(&self) {
        let (clock, deadline) = (&self.world.clock, || *self.deadline.lock());
        while clock.now() < deadline() {
            clock.sleep_until(deadline()).await;
        }
    }
}
