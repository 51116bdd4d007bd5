//! The query of a request. That of a presigned URL may hold what would otherwise be headers.

use http::{HeaderMap, HeaderName, HeaderValue};
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use crate::error::{Code, Result, reply};

/// The parameters of the signature, after `x-amz-`.
const SIGNATURE: [&str; 7] =
    ["algorithm", "credential", "date", "expires", "security-token", "signature", "signedheaders"];

/// The parameters of `query`, without those that start with `x-amz-`. These go to `headers`.
pub(super) fn parse(query: &str, headers: &mut HeaderMap) -> Result<Vec<(String, String)>> {
    let decode = |text: &str| {
        let decoded = percent_decode_str(&text.replace('+', " ")).decode_utf8().map(String::from);
        decoded.map_err(|_| reply(Code::InvalidURI, "The query is not UTF-8."))
    };
    let mut parameters = Vec::new();
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let (name, value) = (decode(name)?, decode(value)?);
        let header = name.to_ascii_lowercase();
        match header.strip_prefix("x-amz-") {
            None => parameters.push((name, value)),
            Some(rest) if SIGNATURE.contains(&rest) || is_about_empty_body(&header, &value) => {}
            Some(_) => add_header(headers, &header, &value)?,
        }
    }
    Ok(parameters)
}

/// An SDK that presigns an upload has no data yet, and by default adds two hashes of an empty body.
fn is_about_empty_body(name: &str, value: &str) -> bool {
    let empty_sha256 = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";
    name == "x-amz-content-sha256" && ["UNSIGNED-PAYLOAD", empty_sha256].contains(&value)
        || (name, value) == ("x-amz-checksum-crc32", "AAAAAA==")
}

fn add_header(headers: &mut HeaderMap, name: &str, value: &str) -> Result<()> {
    let invalid =
        |problem: &str| reply(Code::InvalidArgument, format!("The parameter {name:?} {problem}."));
    let header =
        HeaderName::try_from(name).ok().zip(HeaderValue::from_bytes(value.as_bytes()).ok());
    let (header, value) = header.ok_or_else(|| invalid("cannot be a header"))?;
    match headers.get(&header) {
        Some(other) if *other == value => Ok(()),
        Some(_) => Err(invalid("has two values")),
        // These describe how the body is sent, which was decided with the signature.
        None if ["x-amz-content-sha256", "x-amz-decoded-content-length", "x-amz-trailer"]
            .contains(&name) =>
        {
            Err(invalid("must be a header"))
        }
        None => headers.try_insert(header, value).map(drop).map_err(|_| invalid("is one too many")),
    }
}

pub(super) fn encode(parameters: &[(String, String)]) -> String {
    let encode = |(name, value): &(String, String)| {
        format!("{name}={}", utf8_percent_encode(value, NON_ALPHANUMERIC))
    };
    parameters.iter().map(encode).collect::<Vec<_>>().join("&")
}
