//! Adds the element `Condition` to the error `PreconditionFailed`, which `s3s` cannot write. s3fs
//! needs it to tell that a file exists.

use http::{HeaderMap, StatusCode};
use s3s::{Body, HttpResponse};

const CONDITIONS: [&str; 7] = [
    "If-Match",
    "If-None-Match",
    "If-Unmodified-Since",
    "x-amz-copy-source-If-Match",
    "x-amz-copy-source-If-None-Match",
    "x-amz-copy-source-If-Modified-Since",
    "x-amz-copy-source-If-Unmodified-Since",
];

/// The condition of a request that has exactly one.
pub(super) fn only_condition(headers: &HeaderMap) -> Option<&'static str> {
    let mut present = CONDITIONS.into_iter().filter(|name| headers.contains_key(*name));
    present.next().filter(|_| present.next().is_none())
}

/// Names `condition` in `response`, if that says that it has failed.
pub(super) fn add_to(response: &mut HttpResponse, condition: &str) {
    if response.status() == StatusCode::PRECONDITION_FAILED
        && let Some(xml) = response.body().bytes()
        && let Some(start) = xml.strip_suffix(b"</Error>")
    {
        let end = format!("<Condition>{condition}</Condition></Error>");
        *response.body_mut() = Body::from([start, end.as_bytes()].concat());
    }
}
