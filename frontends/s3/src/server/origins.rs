//! Lets the scripts of some web origins use the gateway (CORS). They still need a signature.

use http::{HeaderValue, Method, Request, StatusCode, header};
use s3s::{Body, HttpResponse, S3Result, s3_error};

/// The origin of `request`, if it is one of `allowed`.
pub(super) fn allowed_origin<B>(request: &Request<B>, allowed: &[String]) -> Option<HeaderValue> {
    let origin = request.headers().get(header::ORIGIN)?;
    let matches = |it: &String| it == "*" || it.as_bytes().eq_ignore_ascii_case(origin.as_bytes());
    allowed.iter().any(matches).then(|| origin.clone())
}

/// Answers `request` if a browser asks with it whether it may send another.
pub(super) fn preflight<B>(
    request: &Request<B>,
    is_allowed: bool,
) -> Option<S3Result<HttpResponse>> {
    if request.method() != Method::OPTIONS {
        return None;
    }
    if !is_allowed {
        return Some(Err(s3_error!(
            AccessDenied,
            "The origin is not allowed: start the gateway with --allow-origin."
        )));
    }
    let mut response = HttpResponse::new(Body::empty());
    *response.status_mut() = StatusCode::NO_CONTENT;
    let headers = response.headers_mut();
    let methods = HeaderValue::from_static("GET, HEAD, PUT, POST, DELETE");
    headers.insert(header::ACCESS_CONTROL_ALLOW_METHODS, methods);
    headers.insert(header::ACCESS_CONTROL_MAX_AGE, HeaderValue::from_static("600"));
    if let Some(wanted) = request.headers().get(header::ACCESS_CONTROL_REQUEST_HEADERS) {
        headers.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, wanted.clone());
    }
    Some(Ok(response))
}

/// Lets the scripts of `origin` read all of `response`.
pub(super) fn share(response: &mut HttpResponse, origin: Option<HeaderValue>) {
    let headers = response.headers_mut();
    headers.insert(header::VARY, HeaderValue::from_static("origin"));
    if let Some(origin) = origin {
        headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        headers.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static("*"));
    }
}
