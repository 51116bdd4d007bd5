//! The volume map over gRPC: [`MapRpc`] serves a [`MapService`](super::MapService), and
//! [`RemoteMap`] calls one.

mod access;
mod changes;
mod checked;
mod notice;
mod remote;
mod serve;

use super::api::MapError;

pub use access::{RecoveringNode, rules};
pub use remote::RemoteMap;
pub use serve::MapRpc;

/// The error for a reply that does not match its request.
pub(super) fn unexpected_reply<T>() -> Result<T, MapError> {
    Err(MapError::Stopped("unexpected reply type".to_owned()))
}
