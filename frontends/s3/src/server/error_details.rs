//! Adds the elements of errors that clients need, and that `s3s` does not write.

use http::HeaderMap;
use s3s::{Body, HttpResponse, S3Error, S3ErrorCode};

const CONDITIONS: [&str; 7] = [
    "If-Match",
    "If-None-Match",
    "If-Unmodified-Since",
    "x-amz-copy-source-If-Match",
    "x-amz-copy-source-If-None-Match",
    "x-amz-copy-source-If-Modified-Since",
    "x-amz-copy-source-If-Unmodified-Since",
];

/// The condition of a request that has exactly one. s3fs needs it to tell that a file exists.
pub(super) fn only_condition(headers: &HeaderMap) -> Option<&'static str> {
    let mut present = CONDITIONS.into_iter().filter(|name| headers.contains_key(*name));
    present.next().filter(|_| present.next().is_none())
}

/// Replaces the general message for a wrong signature by the likely causes. A specific one stays.
pub(super) fn explain_wrong_signature(response: &mut HttpResponse) {
    let hint =
        "The signature is wrong. Check the secret key, and that no proxy changes the Host header.";
    if let Some(general) = S3Error::new(S3ErrorCode::SignatureDoesNotMatch).message()
        && let Some(xml) = response.body().bytes()
    {
        *response.body_mut() = String::from_utf8_lossy(&xml).replace(general, hint).into();
    }
}

/// Adds an element to the error in `response`, unless that has one of this name. `text` must need no
/// escaping.
pub(super) fn add(response: &mut HttpResponse, name: &str, text: &str) {
    if let Some(xml) = response.body().bytes()
        && let Some(start) = str::from_utf8(&xml).ok().and_then(|it| it.strip_suffix("</Error>"))
        && !start.contains(&format!("<{name}>"))
    {
        *response.body_mut() = Body::from(format!("{start}<{name}>{text}</{name}></Error>"));
    }
}
