//! Serves the requests of one connection.

use std::{pin::pin, sync::Arc};

use futures_util::future::select;
use http::{HeaderValue, Request, StatusCode, header};
use http_body_util::BodyExt as _;
use hyper::{
    body::{Body as _, Incoming},
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::{TokioIo, TokioTimer};
use s3s::{Body, HttpResponse, S3Error, S3ErrorCode, S3Result, header::X_AMZ_REQUEST_ID};
use tokio::io::BufReader;
use wire::Handshake;
use world::Stream;

use super::{
    Phase, Shared,
    auth::Exchange,
    body::RequestBody,
    check_request, error_details, origins,
    pace::Pace,
    slots::{Admission, Busy},
    socket::Socket,
};
use crate::requests::Served;

/// The limit on the request line and the headers together. hyper also allows only 100 headers.
const MAX_HEADER_BYTES: usize = 32 << 10;
/// The limit on each of a connection's read and write buffers.
const MAX_BUFFER_BYTES: usize = 256 << 10;
/// rustls reads only 4 KiB at a time.
const TLS_BUFFER_BYTES: usize = 64 << 10;

pub(super) async fn serve(shared: Arc<Shared>, stream: Box<dyn Stream>, handshake: Handshake) {
    let _open = shared.stats.count_connection();
    tokio::select! {
        biased;
        () = shared.wait_for(Phase::Stopped) => {}
        () = serve_requests(&shared, stream, handshake) => {}
    }
}

async fn serve_requests(shared: &Arc<Shared>, stream: Box<dyn Stream>, handshake: Handshake) {
    let socket = Socket::new(Arc::clone(shared), stream);
    let stream: Box<dyn Stream> = match &shared.options.certificate {
        None => Box::new(socket),
        Some(certificate) => {
            let buffered = BufReader::with_capacity(TLS_BUFFER_BYTES, socket);
            let accepted = tokio::select! {
                biased;
                () = shared.wait_for(Phase::Draining) => return,
                accepted = certificate.acceptor().accept(buffered) => accepted,
            };
            match accepted {
                Ok(stream) => Box::new(stream),
                Err(error) => {
                    return tracing::debug!(%error, "TLS handshake of an S3 client failed");
                }
            }
        }
    };
    let (context, admission) = (Arc::clone(shared), Arc::new(shared.slots.admission(handshake)));
    let own = Arc::clone(&admission);
    let service = service_fn(move |request| {
        let busy = own.begin_request();
        let response = respond(Arc::clone(&context), Arc::clone(&own), request);
        async move { Ok::<_, !>(response.await.map(|body| keep_busy(body, busy))) }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        // This timer also runs between two requests.
        .header_read_timeout(shared.options.client_timeout)
        .max_header_size(MAX_HEADER_BYTES)
        .max_buf_size(MAX_BUFFER_BYTES)
        .serve_connection(TokioIo::new(stream), service);
    let mut connection = pin!(connection);
    let (draining, displaced) =
        (pin!(shared.wait_for(Phase::Draining)), pin!(admission.displaced()));
    let ended = tokio::select! {
        biased;
        ended = connection.as_mut() => ended,
        _ = select(draining, displaced) => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "connection of an S3 client ended");
    }
}

/// A request lasts until the body of its response is dropped, and the closure with it.
fn keep_busy(body: Body, busy: Busy) -> Body {
    Body::http_body_unsync(body.map_err(move |error| {
        let _ = &busy;
        error
    }))
}

async fn respond(
    shared: Arc<Shared>,
    admission: Arc<Admission>,
    request: Request<Incoming>,
) -> HttpResponse {
    let (clock, has_body) = (&shared.world.clock, !request.body().is_end_stream());
    let (started_at, exchange) = (clock.now(), Arc::new(Exchange::new(Arc::clone(&admission))));
    // The query is left out, because it may hold a signature.
    let (method, path) = (request.method().clone(), request.uri().path().to_owned());
    let expects_continue = request.headers().contains_key(header::EXPECT);
    let origin = origins::allowed_origin(&request, &shared.options.allowed_origins);
    let response = match origins::preflight(&request, origin.is_some()) {
        Some(answer) => answer,
        None => call(&shared, &exchange, request).await,
    };
    let mut response = response.unwrap_or_else(|error| refusal(error, &shared.region));
    if !shared.options.allowed_origins.is_empty() {
        origins::share(&mut response, origin);
    }
    let id = format!("{:016X}", shared.world.rng().next_u64());
    response.headers_mut().extend(HeaderValue::from_str(&id).map(|id| (X_AMZ_REQUEST_ID, id)));
    let (status, duration) = (response.status(), clock.now().since(started_at));
    // The body of a failed request may be unread. An empty body gets no `100 Continue`, after which
    // older releases of botocore misread the next response.
    let is_reusable = if has_body { status.is_success() } else { !expects_continue };
    if !is_reusable || !admission.is_admitted() {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    let Served { operation, bucket } = response.extensions_mut().remove().unwrap_or_default();
    shared.stats.record_response(operation, status, duration);
    let (key, status) = (exchange.key(), status.as_u16());
    tracing::debug!(id, key, operation, bucket, %method, path, status, ?duration, "S3 request");
    response
}

async fn call(
    shared: &Shared,
    exchange: &Arc<Exchange>,
    mut request: Request<Incoming>,
) -> S3Result<HttpResponse> {
    check_request(request.method(), request.uri(), request.headers())?;
    let condition = error_details::only_condition(request.headers());
    request.extensions_mut().insert(Arc::clone(exchange));
    let (parts, body) = request.into_parts();
    let pace = Pace::new(Arc::clone(&shared.world.clock), shared.options.client_timeout);
    let body = Body::http_body_unsync(RequestBody::new(body, &parts.headers, pace));
    let response = shared.service.call(Request::from_parts(parts, body)).await;
    let mut response = response.map_err(|_| S3Error::new(S3ErrorCode::InternalError))?;
    match (response.status(), condition) {
        (StatusCode::PRECONDITION_FAILED, Some(it)) => {
            error_details::add(&mut response, "Condition", it);
        }
        (StatusCode::FORBIDDEN, _) if exchange.key().is_none() => {
            error_details::explain_wrong_signature(&mut response);
        }
        _ => {}
    }
    Ok(response)
}

fn refusal(error: S3Error, region: &str) -> HttpResponse {
    let names_region = *error.code() == S3ErrorCode::AuthorizationHeaderMalformed;
    let Ok(mut response) = error.to_http_response() else {
        let mut response = HttpResponse::new(Body::empty());
        *response.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
        return response;
    };
    if names_region {
        error_details::add(&mut response, "Region", region);
    }
    response
}
