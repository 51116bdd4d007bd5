//! Authorization: the holder of a certificate, its grants, and the rule of each gRPC method.
//!
//! Only TLS connections have a [`Principal`]. Unix sockets, in-process calls and plain TCP have
//! none, and keep all rights.

pub(crate) mod denial;
mod grant;
mod principal;
mod rules;

pub use denial::Denied;
pub use grant::{Grant, GrantError, GrantKind, JobUser, VolumeRight, check_volume_name};
pub use principal::Principal;
pub use rules::{Rule, Rules};
