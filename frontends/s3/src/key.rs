//! Which bucket names and keys are paths.

use s3s::validation::NameValidation;

use crate::{
    error::{Code, Result, reply},
    limits::MAX_KEY_BYTES,
};

/// The directory that holds multipart uploads.
pub(crate) const UPLOADS: &str = ".plumeria-uploads";

const MAX_NAME_BYTES: usize = 255;

/// Accepts the name of any top-level directory that does not start with a dot. Only new buckets
/// must have a name that Amazon's service accepts.
#[derive(Clone, Copy, Debug, Default)]
pub struct BucketNames;

impl NameValidation for BucketNames {
    fn validate_bucket_name(&self, name: &str) -> bool {
        is_bucket_name(name)
    }
}

pub(crate) fn is_bucket_name(name: &str) -> bool {
    !name.starts_with('.') && !name.contains('/') && is_usable(name)
}

/// Whether a directory entry with this name is visible through S3.
pub(crate) fn is_usable(name: &str) -> bool {
    check_name(name).is_ok()
}

fn check_name(name: &str) -> Result<()> {
    let problem = match name {
        "" => "it starts with a slash, or has two slashes in a row",
        "." | ".." => "it has the component . or ..",
        ".snapshots" | UPLOADS => "the names .snapshots and .plumeria-uploads are reserved",
        _ if name.starts_with(".plumeria-snapshot-") => {
            "names that start with .plumeria-snapshot- are reserved"
        }
        _ if name.contains('\0') => "it contains a NUL character",
        _ if name.len() > MAX_NAME_BYTES => {
            let message = "The key cannot be a path: at most 255 bytes fit between two slashes.";
            return Err(reply(Code::KeyTooLongError, message));
        }
        _ => return Ok(()),
    };
    Err(reply(Code::InvalidArgument, format!("The key cannot be a path: {problem}.")))
}

/// A key that is a path below its bucket. With a slash at the end, it names a directory.
#[derive(Clone, Debug)]
pub(crate) struct Key(String);

impl Key {
    pub(crate) fn parse(key: &str) -> Result<Self> {
        if key.len() > MAX_KEY_BYTES {
            return Err(reply(Code::KeyTooLongError, "A key has at most 1024 bytes."));
        }
        key.strip_suffix('/').unwrap_or(key).split('/').try_for_each(check_name)?;
        Ok(Self(key.to_owned()))
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    /// The components before the last slash.
    pub(crate) fn directories(&self) -> Vec<&str> {
        self.0.rsplit_once('/').map_or_else(Vec::new, |(path, _)| path.split('/').collect())
    }

    /// The component after the last slash. `None` if the key names a directory.
    pub(crate) fn file_name(&self) -> Option<&str> {
        self.0.rsplit('/').next().filter(|name| !name.is_empty())
    }
}
