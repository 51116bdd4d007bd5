//! The errors of operations, and the S3 reply for each.

use std::borrow::Cow;

use fs::is_outage;
use http::StatusCode;
use s3s::S3Error;
pub(crate) use s3s::S3ErrorCode as Code;

/// How often an operation starts again after concurrent changes, before the client has to.
const MAX_ATTEMPTS: u32 = 64;

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

/// Why an operation failed.
#[derive(Debug)]
pub(crate) enum Error {
    Fs(fs::Error),
    /// A concurrent change invalidated what the operation had seen.
    Raced,
    Reply(S3Error),
}

/// An error that the client receives as it is.
pub(crate) fn reply(code: Code, message: impl Into<Cow<'static, str>>) -> Error {
    Error::Reply(S3Error::with_message(code, message))
}

/// An error whose code `s3s` does not define.
pub(crate) fn custom(code: &str, status: StatusCode, message: &'static str) -> S3Error {
    let mut error = S3Error::with_message(Code::Custom(code.into()), message);
    error.set_status_code(status);
    error
}

pub(crate) fn no_such_key() -> Error {
    reply(Code::NoSuchKey, "The key does not exist.")
}

pub(crate) fn no_such_bucket() -> Error {
    reply(Code::NoSuchBucket, "The bucket does not exist.")
}

/// Repeats `attempt` while it fails with [`Error::Raced`].
pub(crate) async fn retry<T, F: Future<Output = Result<T>>>(attempt: impl Fn() -> F) -> Result<T> {
    for _ in 0..MAX_ATTEMPTS {
        match attempt().await {
            Err(Error::Raced) => {}
            outcome => return outcome,
        }
    }
    Err(Error::Raced)
}

impl From<fs::Error> for Error {
    fn from(error: fs::Error) -> Self {
        match error {
            // Operations look up each name before they use it.
            fs::Error::NotFound
            | fs::Error::Stale
            | fs::Error::Exists
            | fs::Error::CrossesQuota => Self::Raced,
            fs::Error::QuotaExceeded => Self::Reply(custom(
                "QuotaExceeded",
                StatusCode::FORBIDDEN,
                "The directory's quota is exceeded. Delete files, or raise the quota.",
            )),
            fs::Error::Denied | fs::Error::NotOwner | fs::Error::Loop => {
                reply(Code::AccessDenied, "The file permissions deny this to the key's user.")
            }
            error => Self::Fs(error),
        }
    }
}

impl From<Error> for S3Error {
    fn from(error: Error) -> Self {
        match error {
            Error::Fs(error) => from_fs(&error),
            Error::Raced => Self::with_message(
                Code::SlowDown,
                "The file or its directory was changed during the request. Try again.",
            ),
            Error::Reply(error) => error,
        }
    }
}

fn from_fs(error: &fs::Error) -> S3Error {
    use fs::Error as Fs;
    match std::io::Error::from_raw_os_error(error.errno()).kind() {
        std::io::ErrorKind::StorageFull => {
            let message = "The volume is full. Delete files, or add disks.";
            return custom("InsufficientStorage", StatusCode::INSUFFICIENT_STORAGE, message);
        }
        std::io::ErrorKind::ReadOnlyFilesystem => {
            return S3Error::with_message(Code::AccessDenied, "The gateway may only read.");
        }
        _ => {}
    }
    match error {
        Fs::NotPermitted => S3Error::with_message(
            Code::AccessDenied,
            "The file or its directory is immutable or append-only.",
        ),
        _ if is_outage(error) => {
            tracing::warn!(%error, "S3 request failed because the volume is unavailable");
            let message = "The gateway cannot use the volume now. Try again.";
            S3Error::with_message(Code::ServiceUnavailable, message)
        }
        _ => {
            tracing::error!(%error, "S3 request failed in the file system");
            let message = format!(
                "File system error: {error}. Repeating the request does not help; the operator can \
                 run `plumeria fsck`."
            );
            S3Error::with_message(Code::InternalError, message)
        }
    }
}
