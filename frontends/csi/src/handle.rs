//! Volume handles, which have the form `VOLUME:/PATH` or `VOLUME:/PATH#LABEL`.

use std::fmt;

use ring::digest::{SHA256, digest};
use tonic::Status;

const MAX_NAME_BYTES: usize = 255;
const MAX_PATH_BYTES: usize = 4095;

/// A directory of a volume. Its path has no `.` and no `..`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Handle {
    pub(crate) volume: String,
    /// The components of the path.
    pub(crate) names: Vec<String>,
    /// A label distinguishes several persistent volumes of one directory.
    pub(crate) has_label: bool,
}

impl Handle {
    pub(crate) fn new(volume: &str, path: &str) -> Result<Self, String> {
        wire::auth::check_volume_name(volume)?;
        let names: Vec<String> =
            path.split('/').filter(|name| !name.is_empty()).map(str::to_owned).collect();
        if !path.starts_with('/') || names.iter().any(|name| name == "." || name == "..") {
            return Err("the path must start with / and contain neither . nor ..".to_owned());
        }
        if path.contains(char::is_control) || path.contains('#') {
            return Err("the path must contain neither # nor control characters".to_owned());
        }
        if path.len() > MAX_PATH_BYTES || names.iter().any(|name| name.len() > MAX_NAME_BYTES) {
            return Err("the path or one of its names is too long".to_owned());
        }
        Ok(Self { volume: volume.to_owned(), names, has_label: false })
    }

    /// Parses the `volume_id` of a request. One that is malformed names no claim, so the error is
    /// `NotFound`.
    pub(crate) fn parse(id: &str) -> Result<Self, Status> {
        require("volume_id", id)?;
        let invalid =
            |rule: &str| Status::not_found(format!("invalid volume handle {id:?}: {rule}"));
        let (location, has_label) = id.split_once('#').map_or((id, false), |(it, _)| (it, true));
        let (volume, path) =
            location.split_once(':').ok_or_else(|| invalid("use the form VOLUME:/PATH"))?;
        let handle = Self::new(volume, path).map_err(|rule| invalid(&rule))?;
        Ok(Self { has_label, ..handle })
    }

    /// The path from the root of the volume.
    pub(crate) fn path(&self) -> String {
        format!("/{}", self.names.join("/"))
    }

    pub(crate) fn not_found(&self) -> Status {
        Status::not_found(format!("{self} is not a directory, or its path has a symbolic link"))
    }
}

/// Omits the label.
impl fmt::Display for Handle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.volume, self.path())
    }
}

/// Checks that a request has a value for `field`.
pub(crate) fn require(field: &str, value: &str) -> Result<(), Status> {
    if value.is_empty() {
        return Err(Status::invalid_argument(format!("{field} is missing")));
    }
    Ok(())
}

/// A file name for any text. Stored names depend on it, so it must never change.
pub(crate) fn hashed_name(text: &str) -> String {
    let hash = digest(&SHA256, text.as_bytes());
    let first = hash.as_ref().iter().take(16).fold(0_u128, |all, it| (all << 8) | u128::from(*it));
    format!("{first:032x}")
}

#[cfg(test)]
mod tests {
    use super::{Handle, hashed_name};

    #[test]
    fn handles_are_normalized() {
        let handle = Handle::parse("main://a/b:c/#one#two").unwrap();
        assert_eq!((handle.to_string().as_str(), handle.has_label), ("main:/a/b:c", true));
        assert_eq!(Handle::parse("other:/").unwrap().path(), "/");
    }

    #[test]
    fn handles_stay_inside_their_volume() {
        for id in ["", "main", "main:a", "main:/..", "main:/a/./b", "-o:/a", "../x:/a", "main:/\0"]
        {
            assert!(Handle::parse(id).is_err(), "{id:?}");
        }
    }

    #[test]
    fn hashed_names_are_stable() {
        assert_eq!(hashed_name("abc"), "ba7816bf8f01cfea414140de5dae2223");
    }
}
