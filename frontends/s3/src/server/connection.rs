//! Serves the requests of one connection.

use std::{convert::Infallible, pin::pin, sync::Arc};

use http::{HeaderValue, Request, StatusCode, header};
use hyper::{
    body::{Body as _, Incoming},
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::{TokioIo, TokioTimer};
use s3s::{Body, HttpResponse};
use tokio::io::BufReader;
use wire::Handshake;
use world::Stream;

use super::{
    Phase, Shared, auth::Exchange, body::RequestBody, check_request, failed_condition, pace::Pace,
    slots::Admission, socket::Socket,
};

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
    let service = service_fn(move |request| {
        let response = respond(Arc::clone(&context), Arc::clone(&admission), request);
        async move { Ok::<_, Infallible>(response.await) }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        // This timer also runs between two requests.
        .header_read_timeout(shared.options.client_timeout)
        .max_header_size(MAX_HEADER_BYTES)
        .max_buf_size(MAX_BUFFER_BYTES)
        .serve_connection(TokioIo::new(stream), service);
    let mut connection = pin!(connection);
    let ended = tokio::select! {
        biased;
        ended = connection.as_mut() => ended,
        () = shared.wait_for(Phase::Draining) => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "connection of an S3 client ended");
    }
}

async fn respond(
    shared: Arc<Shared>,
    admission: Arc<Admission>,
    mut request: Request<Incoming>,
) -> HttpResponse {
    let (clock, has_body) = (&shared.world.clock, !request.body().is_end_stream());
    let (started_at, exchange) = (clock.now(), Arc::new(Exchange::new(Arc::clone(&admission))));
    // The query is left out, because it may hold a signature.
    let (method, path) = (request.method().clone(), request.uri().path().to_owned());
    let expects_continue = request.headers().contains_key(header::EXPECT);
    let condition = failed_condition::only_condition(request.headers());
    let response = match check_request(request.method(), request.uri(), request.headers()) {
        Err(refusal) => refusal.to_http_response().ok(),
        Ok(()) => {
            request.extensions_mut().insert(Arc::clone(&exchange));
            let (parts, body) = request.into_parts();
            let pace = Pace::new(Arc::clone(clock), shared.options.client_timeout);
            let body = Body::http_body_unsync(RequestBody::new(body, &parts.headers, pace));
            shared.service.call(Request::from_parts(parts, body)).await.ok()
        }
    };
    let mut response = response.unwrap_or_else(internal_error);
    if let Some(condition) = condition {
        failed_condition::add_to(&mut response, condition);
    }
    let (status, duration) = (response.status(), clock.now().since(started_at));
    // The body of a failed request may be unread. An empty body gets no `100 Continue`, after which
    // older releases of botocore misread the next response.
    let is_reusable = if has_body { status.is_success() } else { !expects_continue };
    if !is_reusable || !admission.is_admitted() {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    let (key, operation) = exchange.authenticated().unwrap_or_default();
    shared.stats.record_response(operation, status, duration);
    tracing::debug!(key, operation, %method, path, status = status.as_u16(), ?duration, "S3 request");
    response
}

fn internal_error() -> HttpResponse {
    let mut response = HttpResponse::new(Body::empty());
    *response.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
    response
}
