//! The request headers that are stored with an object, and those that ask for missing features.

use std::collections::BTreeMap;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use http::{HeaderMap, HeaderName, HeaderValue};
use serde::{Deserialize, Serialize};

use crate::{
    checksum::{Algorithm, unknown_algorithm},
    error::{Code, Result, reply},
    limits::{MAX_METADATA_BYTES, MAX_STORED_HEADER_BYTES},
};

const METADATA_PREFIX: &str = "x-amz-meta-";
/// The user metadata in which rclone and s3cmd look for the MD5 if the ETag is none.
const RCLONE_MD5: &str = "x-amz-meta-md5chksum";
const S3CMD_ATTRIBUTES: &str = "x-amz-meta-s3cmd-attrs";
/// Has the MD5 that the gateway has added to those. Some clients send all metadata back with new data.
const ADDED_MD5: &str = "x-amz-meta-plumeria-md5";

pub(crate) const STORED: [&str; 6] = [
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "content-type",
    "expires",
];

/// The prefixes of headers that select a missing feature, each with the values that need none.
/// Ignoring one would break a promise, such as that of encryption.
const UNSUPPORTED: &[(&str, &[&str])] = &[
    ("x-amz-acl", &["private", "bucket-owner-full-control"]),
    ("x-amz-bucket-object-lock-enabled", &["false"]),
    ("x-amz-copy-source-server-side-encryption", &[]),
    ("x-amz-expected-bucket-owner", &[]),
    ("x-amz-grant-", &[]),
    ("x-amz-if-match-initiated-time", &[]),
    ("x-amz-object-lock-", &[]),
    ("x-amz-object-ownership", &["BucketOwnerEnforced"]),
    ("x-amz-server-side-encryption", &[]),
    ("x-amz-source-expected-bucket-owner", &[]),
    ("x-amz-storage-class", &["STANDARD"]),
    ("x-amz-tagging", &["COPY", "REPLACE"]),
    ("x-amz-website-redirect-location", &[]),
    ("x-amz-write-offset-bytes", &[]),
];

/// The value of the header `name`, unless it is missing, empty or not ASCII.
pub(crate) fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok().filter(|value| !value.is_empty())
}

/// Fails with `NotImplemented` if a header asks for a feature that the gateway lacks.
pub(crate) fn check_supported(headers: &HeaderMap) -> Result<()> {
    for (name, value) in headers.iter().filter(|(_, value)| !value.is_empty()) {
        let name = name.as_str();
        let needs_feature = |(prefix, harmless): &(&str, &[&str])| {
            name.starts_with(prefix)
                && !harmless.iter().any(|it| value.as_bytes().eq_ignore_ascii_case(it.as_bytes()))
        };
        if UNSUPPORTED.iter().any(needs_feature) {
            let message = format!("The gateway does not support this value of {name}.");
            return Err(reply(Code::NotImplemented, message));
        }
        let is_checksum = name
            .strip_prefix("x-amz-checksum-")
            .is_some_and(|rest| !["algorithm", "mode", "type"].contains(&rest));
        if is_checksum && !Algorithm::ALL.iter().any(|it| it.header() == name) {
            return Err(unknown_algorithm());
        }
    }
    Ok(())
}

fn is_stored(name: &str) -> bool {
    name.starts_with(METADATA_PREFIX) || STORED.contains(&name)
}

/// Takes out what [`StoredHeaders::add_md5`] has added, and leaves a hash that the client has computed.
fn remove_added_md5(headers: &mut BTreeMap<String, String>) {
    let added = headers.remove(ADDED_MD5).and_then(|text| u128::from_str_radix(&text, 16).ok());
    let Some(md5) = added else { return };
    if headers.get(RCLONE_MD5) == Some(&BASE64_STANDARD.encode(md5.to_be_bytes())) {
        headers.remove(RCLONE_MD5);
    }
    remove_s3cmd_fields(headers, |it| it == format!("md5:{md5:032x}"));
}

fn remove_s3cmd_fields(headers: &mut BTreeMap<String, String>, is_unwanted: impl Fn(&str) -> bool) {
    let fields = headers.remove(S3CMD_ATTRIBUTES);
    let others: Vec<&str> =
        fields.iter().flat_map(|it| it.split('/')).filter(|it| !is_unwanted(it)).collect();
    if !others.is_empty() {
        headers.insert(S3CMD_ATTRIBUTES.to_owned(), others.join("/"));
    }
}

/// The content type, user metadata and similar headers of an object, by name.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct StoredHeaders(BTreeMap<String, String>);

impl StoredHeaders {
    pub(crate) fn from_request(headers: &HeaderMap) -> Result<Self> {
        let mut stored = BTreeMap::new();
        for (name, value) in headers.iter().filter(|(name, _)| is_stored(name.as_str())) {
            stored.insert(name.to_string(), String::from_utf8_lossy(value.as_bytes()).into_owned());
        }
        // `aws-chunked` describes the request, and not the object.
        if let Some(encodings) = stored.get_mut("content-encoding") {
            let kept: Vec<&str> =
                encodings.split(',').filter(|it| it.trim() != "aws-chunked").collect();
            *encodings = kept.join(",").trim().to_owned();
        }
        remove_added_md5(&mut stored);
        stored.retain(|name, value| !value.is_empty() || name.starts_with(METADATA_PREFIX));
        let bytes_below = |prefix: &str| -> usize {
            let size = |(name, value): (&String, &String)| {
                name.strip_prefix(prefix).map_or(0, |name| name.len() + value.len())
            };
            stored.iter().map(size).sum()
        };
        if bytes_below(METADATA_PREFIX) > MAX_METADATA_BYTES
            || bytes_below("") > MAX_STORED_HEADER_BYTES
        {
            let message = "An object has at most 2 KiB of user metadata, and 8 KiB of headers.";
            return Err(reply(Code::MetadataTooLarge, message));
        }
        Ok(Self(stored))
    }

    pub(crate) fn has_user_metadata(&self) -> bool {
        self.0.keys().any(|name| name.starts_with(METADATA_PREFIX))
    }

    /// Adds the MD5 for sync tools. The result is only for a reply.
    pub(crate) fn add_md5(&mut self, md5: u128) {
        self.0.insert(ADDED_MD5.to_owned(), format!("{md5:032x}"));
        self.0.insert(RCLONE_MD5.to_owned(), BASE64_STANDARD.encode(md5.to_be_bytes()));
        let fields = self.0.entry(S3CMD_ATTRIBUTES.to_owned()).or_default();
        let others = fields.split('/').filter(|it| !it.is_empty() && !it.starts_with("md5:"));
        *fields = others.chain([format!("md5:{md5:032x}").as_str()]).collect::<Vec<_>>().join("/");
    }

    /// Takes out the hashes that sync tools have stored.
    pub(crate) fn without_md5(mut self) -> Self {
        self.0.remove(RCLONE_MD5);
        remove_s3cmd_fields(&mut self.0, |it| it.starts_with("md5:"));
        self
    }

    /// The headers for a reply. A file's owner can edit what is stored, so this checks them again.
    pub(crate) fn to_reply(&self) -> HeaderMap {
        let mut headers = HeaderMap::new();
        headers.insert("content-type", HeaderValue::from_static("application/octet-stream"));
        for (name, value) in self.0.iter().filter(|(name, _)| is_stored(name)) {
            let name = HeaderName::from_bytes(name.as_bytes());
            if let (Ok(name), Ok(value)) = (name, HeaderValue::from_bytes(value.as_bytes())) {
                headers.insert(name, value);
            }
        }
        headers
    }
}
