//! Who may read a new object, as its canned ACL says.

use http::HeaderMap;
use serde::{Deserialize, Serialize};

use crate::headers::text;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Audience {
    /// As for a file that a program writes on a mount.
    #[default]
    Usual,
    /// `private`.
    Owner,
    /// `bucket-owner-full-control`.
    OwnerAndBucketOwner,
}

impl Audience {
    /// Other values of the header have been refused.
    pub(crate) fn of_request(headers: &HeaderMap) -> Self {
        match text(headers, "x-amz-acl") {
            None => Self::Usual,
            Some(name) if name.eq_ignore_ascii_case("private") => Self::Owner,
            Some(_) => Self::OwnerAndBucketOwner,
        }
    }
}
