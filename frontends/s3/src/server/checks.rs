//! Refuses the requests that `s3s` would accept although they are unsafe. It verifies the signature
//! afterwards.

use std::borrow::Cow;

use http::{HeaderMap, HeaderName, Method, Uri, header};
use percent_encoding::percent_decode_str;
use s3s::{S3Error, S3Result, region::Region, s3_error};

const MAX_PRESIGNED_SECONDS: u32 = 7 * 24 * 3600;
const VERSION_4: &str = "AWS4-HMAC-SHA256";

/// Checks what a request says before its body.
pub(super) fn check_request(method: &Method, uri: &Uri, headers: &HeaderMap) -> S3Result {
    let text = |name| headers.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()));
    let parameter = |name| parameter(uri.query().unwrap_or_default(), name);
    // `s3s` would hold the whole form in memory.
    let is_form = |text: Cow<'_, str>| text.to_ascii_lowercase().contains("multipart/form-data");
    let mut types = headers.get_all(header::CONTENT_TYPE).iter();
    if method == Method::POST && types.any(|it| is_form(String::from_utf8_lossy(it.as_bytes()))) {
        return Err(s3_error!(
            NotImplemented,
            "Form uploads are not supported: use a presigned PUT."
        ));
    }
    if headers.get_all(header::AUTHORIZATION).iter().count() > 1 {
        return Err(s3_error!(InvalidRequest, "The request has several Authorization headers."));
    }
    let authorization = text(header::AUTHORIZATION);
    if parameter("Signature").is_some()
        || authorization.as_ref().is_some_and(|value| !value.starts_with(VERSION_4))
    {
        return Err(old_signature());
    }
    // `s3s` too prefers a signature in the query.
    if parameter("X-Amz-Signature").is_some() {
        let seconds = parameter("X-Amz-Expires").and_then(|text| text.parse::<u32>().ok());
        if seconds.is_none_or(|seconds| seconds > MAX_PRESIGNED_SECONDS) {
            return Err(s3_error!(
                AuthorizationQueryParametersError,
                "X-Amz-Expires must be a number of seconds, and at most seven days."
            ));
        }
        return check_signed(&parameter("X-Amz-SignedHeaders").unwrap_or_default(), headers);
    }
    let Some(authorization) = authorization else {
        return Err(s3_error!(AccessDenied, "The request has no signature: use an access key."));
    };
    // s3cmd signs for the region `US` until it learns the right one from this error.
    let scope = authorization.split_once("Credential=").map_or("", |(_, rest)| rest);
    if scope.split('/').nth(2).is_some_and(|it| !it.is_empty() && Region::new(it.into()).is_err()) {
        return Err(s3_error!(
            AuthorizationHeaderMalformed,
            "The name of a region has only lowercase letters, digits and hyphens."
        ));
    }
    let signed = authorization.split_once("SignedHeaders=").map_or("", |(_, rest)| rest);
    check_signed(signed.split(',').next().unwrap_or_default(), headers)
}

fn old_signature() -> S3Error {
    s3_error!(
        InvalidRequest,
        "The authorization mechanism you have provided is not supported. Please use \
         AWS4-HMAC-SHA256. In boto3, set signature_version to s3v4."
    )
}

/// The first value of the query's parameter `name`.
fn parameter<'a>(query: &'a str, name: &str) -> Option<Cow<'a, str>> {
    let decode = |text: &'a str| percent_decode_str(text).decode_utf8_lossy();
    let mut pairs = query.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    pairs.find(|(key, _)| decode(key) == name).map(|(_, value)| decode(value))
}

/// Checks that the list `signed` has every header that changes the meaning of a request. Otherwise
/// the holder of a presigned PUT could add `x-amz-copy-source`, and get any object of the signer.
fn check_signed(signed: &str, headers: &HeaderMap) -> S3Result {
    let needs_signature =
        |name: &&str| name.starts_with("x-amz-") && *name != "x-amz-content-sha256";
    let required = headers.keys().map(HeaderName::as_str).filter(needs_signature);
    match required.chain(["host"]).find(|name| !signed.split(';').any(|it| it == *name)) {
        Some(name) => Err(s3_error!(AccessDenied, "The header {name} is not signed.")),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PRESIGNED: &str = "/b/k?X-Amz-Signature=0&X-Amz-SignedHeaders=host%3Bx-amz-meta-a";
    const SIGNED: &str =
        "AWS4-HMAC-SHA256 Credential=c, SignedHeaders=host;x-amz-date, Signature=0";

    fn refusal(method: &Method, uri: &str, headers: &[(&str, &str)]) -> String {
        let header = |(name, value): &(&str, &str)| (name.parse().unwrap(), value.parse().unwrap());
        let headers: HeaderMap = headers.iter().map(header).collect();
        let checked = check_request(method, &uri.parse().unwrap(), &headers);
        checked.err().map(|error| error.code().as_str().to_owned()).unwrap_or_default()
    }

    #[test]
    fn only_version_4_passes() {
        let get = |uri, headers| refusal(&Method::GET, uri, headers);
        assert_eq!(get("/b", &[("authorization", SIGNED), ("x-amz-date", "1")]), "");
        assert_eq!(get("/b", &[]), "AccessDenied");
        assert_eq!(get("/b", &[("authorization", "AWS key:0")]), "InvalidRequest");
        assert_eq!(get("/b?%53ignature=0", &[("authorization", SIGNED)]), "InvalidRequest");
        let form = [("authorization", SIGNED), ("content-type", "Multipart/Form-Data; boundary=a")];
        assert_eq!(refusal(&Method::POST, "/b", &form), "NotImplemented");
        assert_eq!(refusal(&Method::PUT, "/b/k", &form), "");
    }

    #[test]
    fn presigned_url_is_limited_to_seven_days_and_its_headers() {
        let put = |seconds, headers| {
            refusal(&Method::PUT, &format!("{PRESIGNED}&X-Amz-Expires={seconds}"), headers)
        };
        assert_eq!(put(604_800, &[("x-amz-meta-a", "1")]), "");
        assert_eq!(put(604_801, &[]), "AuthorizationQueryParametersError");
        assert_eq!(put(60, &[("x-amz-copy-source", "b/secret")]), "AccessDenied");
    }
}
