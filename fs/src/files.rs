//! The files of a volume for a program that has no kernel to resolve paths and check permissions.
//! The Rust client, jobs, the S3 gateway and the CSI driver all use this layer.
//!
//! Each inode stays open from its check to its use. So a rename cannot substitute another one, and
//! its number cannot be reused.

mod entries;
mod handle;
mod resolve;
mod tree;
mod view;
mod xattrs;

pub use self::{
    handle::Handle,
    resolve::{FilePath, Links, Place, Target},
    tree::Removal,
    view::View,
};
use crate::error::Error;

/// Whether a call has failed because of an outage, and may succeed unchanged after it.
#[must_use]
pub const fn is_outage(error: &Error) -> bool {
    match error {
        Error::Disk(
            blockstore::Error::Damaged { .. }
            | blockstore::Error::Invalid(_)
            | blockstore::Error::NoSpace,
        )
        | Error::Lock(lockservice::Error::Denied(_)) => false,
        Error::Late(_) | Error::Expired | Error::Closed | Error::Disk(_) | Error::Lock(_) => true,
        _ => false,
    }
}
