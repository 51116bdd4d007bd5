//! The operations of the gateway, and all that a request for each may contain.
//!
//! S3 tells most operations apart only by a parameter or a header. A server that ignores what it does
//! not know takes a newer operation for a plain PUT or DELETE.

use http::{HeaderMap, HeaderName, Method};

use crate::error::{Code, Error, Result, reply};

/// What the path of a request names.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Subject {
    Service,
    Bucket,
    Object,
}

/// Each list has words between spaces.
pub(super) struct Operation {
    pub(super) name: &'static str,
    method: Method,
    subject: Subject,
    /// The parameters and headers that select the operation.
    selectors: &'static str,
    /// Further parameters, and headers beyond [`COMMON_HEADERS`].
    options: &'static str,
    /// The elements of its XML body. Empty if it has none.
    pub(super) elements: &'static str,
}

/// The `x-amz-` headers that any change may have. A final hyphen makes a prefix. The values of some
/// are checked later.
const COMMON_HEADERS: &str = "acl api-version bucket-object-lock-enabled bypass-governance-retention \
    checksum- client-token content-sha256 date decoded-content-length meta- metadata-directive mfa \
    object-ownership request-payer sdk-checksum-algorithm security-token storage-class tagging \
    tagging-directive te trailer user-agent";

const READ_OPTIONS: &str = "partNumber versionId response-cache-control response-content-disposition \
    response-content-encoding response-content-language response-content-type response-expires";
const COPY_OPTIONS: &str = "x-amz-copy-source-if-match x-amz-copy-source-if-none-match \
    x-amz-copy-source-if-modified-since x-amz-copy-source-if-unmodified-since";
const RENAME_OPTIONS: &str = "x-amz-rename-source x-amz-rename-source-if-match \
    x-amz-rename-source-if-none-match x-amz-rename-source-if-modified-since \
    x-amz-rename-source-if-unmodified-since";
const PART_COPY_OPTIONS: &str = "x-amz-copy-source-range x-amz-copy-source-if-match \
    x-amz-copy-source-if-none-match x-amz-copy-source-if-modified-since \
    x-amz-copy-source-if-unmodified-since";
const DELETE_ELEMENTS: &str = "Delete Quiet Object Key VersionId ETag LastModifiedTime Size";
const PART_ELEMENTS: &str = "CompleteMultipartUpload Part PartNumber ETag ChecksumCRC32 \
    ChecksumCRC32C ChecksumCRC64NVME ChecksumSHA1 ChecksumSHA256";

const fn row(
    name: &'static str,
    method: Method,
    subject: Subject,
    [selectors, options, elements]: [&'static str; 3],
) -> Operation {
    Operation { name, method, subject, selectors, options, elements }
}

/// The first row whose selectors are all present counts.
#[rustfmt::skip]
static OPERATIONS: [Operation; 25] = {
    use Subject::{Bucket, Object, Service};
    [
        row("ListBuckets", Method::GET, Service, ["", "bucket-region continuation-token max-buckets prefix", ""]),
        row("CreateBucket", Method::PUT, Bucket, ["", "", "CreateBucketConfiguration LocationConstraint"]),
        row("HeadBucket", Method::HEAD, Bucket, ["", "", ""]),
        row("DeleteBucket", Method::DELETE, Bucket, ["", "", ""]),
        row("DeleteObjects", Method::POST, Bucket, ["delete", "", DELETE_ELEMENTS]),
        row("GetBucketLocation", Method::GET, Bucket, ["location", "", ""]),
        row("GetBucketVersioning", Method::GET, Bucket, ["versioning", "", ""]),
        row("ListMultipartUploads", Method::GET, Bucket, ["uploads", "delimiter encoding-type key-marker max-uploads prefix upload-id-marker", ""]),
        row("ListObjectVersions", Method::GET, Bucket, ["versions", "delimiter encoding-type key-marker max-keys prefix version-id-marker", ""]),
        row("ListObjectsV2", Method::GET, Bucket, ["list-type", "continuation-token delimiter encoding-type fetch-owner max-keys prefix start-after", ""]),
        row("ListObjects", Method::GET, Bucket, ["", "delimiter encoding-type marker max-keys prefix", ""]),
        row("GetObjectAttributes", Method::GET, Object, ["attributes", "versionId", ""]),
        row("GetObjectTagging", Method::GET, Object, ["tagging", "versionId", ""]),
        row("ListParts", Method::GET, Object, ["uploadId", "encoding-type max-parts part-number-marker", ""]),
        row("GetObject", Method::GET, Object, ["", READ_OPTIONS, ""]),
        row("HeadObject", Method::HEAD, Object, ["", READ_OPTIONS, ""]),
        row("RenameObject", Method::PUT, Object, ["renameObject", RENAME_OPTIONS, ""]),
        row("UploadPartCopy", Method::PUT, Object, ["partNumber uploadId x-amz-copy-source", PART_COPY_OPTIONS, ""]),
        row("UploadPart", Method::PUT, Object, ["partNumber uploadId", "", ""]),
        row("CopyObject", Method::PUT, Object, ["x-amz-copy-source", COPY_OPTIONS, ""]),
        row("PutObject", Method::PUT, Object, ["", "", ""]),
        row("CreateMultipartUpload", Method::POST, Object, ["uploads", "", ""]),
        row("CompleteMultipartUpload", Method::POST, Object, ["uploadId", "x-amz-mp-object-size", PART_ELEMENTS]),
        row("AbortMultipartUpload", Method::DELETE, Object, ["uploadId", "", ""]),
        row("DeleteObject", Method::DELETE, Object, ["", "versionId x-amz-if-match-last-modified-time x-amz-if-match-size", ""]),
    ]
};

fn not_implemented(what: &str) -> Error {
    reply(Code::NotImplemented, format!("The gateway does not support {what}."))
}

impl Operation {
    /// The operation of a request. Removes the parameters that mean nothing to it.
    pub(super) fn of(
        (method, subject): (&Method, Subject),
        query: &mut Vec<(String, String)>,
        headers: &HeaderMap,
    ) -> Result<&'static Self> {
        let has = |word: &str| match word.starts_with("x-amz-") {
            true => headers.contains_key(word),
            false => query.iter().any(|(name, _)| name == word),
        };
        let is_selected = |it: &&Self| {
            (&it.method, it.subject) == (method, subject)
                && it.selectors.split_whitespace().all(has)
        };
        let operation = OPERATIONS.iter().find(is_selected);
        let operation = operation.ok_or_else(|| not_implemented("this operation"))?;
        if let Some((name, _)) =
            query.iter().find(|it| !operation.tolerates_parameter(&it.0, &it.1))
        {
            return Err(not_implemented(&format!("the parameter {name:?} in this request")));
        }
        let names = headers.iter().filter(|(_, value)| !value.is_empty()).map(|(name, _)| name);
        if let Some(name) = names.map(HeaderName::as_str).find(|it| !operation.tolerates_header(it))
        {
            return Err(not_implemented(&format!("the header {name} in this request")));
        }
        query.retain(|(name, _)| operation.knows(name));
        Ok(operation)
    }

    fn knows(&self, word: &str) -> bool {
        [self.selectors, self.options]
            .iter()
            .flat_map(|it| it.split_whitespace())
            .any(|it| it == word)
    }

    fn tolerates_parameter(&self, name: &str, value: &str) -> bool {
        match name {
            "x-id" => value == self.name,
            // Amazon leaves these names to its users, for their logs.
            _ if self.knows(name) || name.starts_with("x-") => true,
            // A parameter without a value selects an operation.
            _ => self.method.is_safe() && !value.is_empty(),
        }
    }

    fn tolerates_header(&self, name: &str) -> bool {
        let is_common = |rest: &str| {
            let mut words = COMMON_HEADERS.split_whitespace();
            words.any(|it| it == rest || it.ends_with('-') && rest.starts_with(it))
        };
        match name.strip_prefix("x-amz-") {
            _ if self.method.is_safe() => true,
            Some(rest) => is_common(rest) || self.knows(name),
            // With this header, a PUT would change only a part of the object.
            None => name != "content-range",
        }
    }
}
