//! The two transports between processes.
//!
//! - **gRPC** (tonic) for everything except block data: [`Server`], [`channel()`], [`unary`].
//! - **Bulk frames** for block data: [`bulk::serve`], [`bulk::Client`]. Frames are pipelined,
//!   written without copying, and limited by credits.
//!
//! On both, a peer first presents its [`Identity`], and a cluster or version mismatch is refused
//! with an explanation. Every call has a deadline, and every [`Error`] says whether the call may
//! have been executed.
//!
//! [`tls`] secures the TCP connections of both with certificates from [`pki`], and [`auth`] says
//! what their holders may do. [`check_exposure`] restricts where a plain listener may be bound.
//!
//! This crate treats the contents of messages as opaque.

mod accept;
pub mod auth;
pub mod bulk;
mod channel;
mod connector;
mod error;
pub mod fuzz;
mod http;
mod identity;
pub mod pki;
pub mod rights;
mod routes;
mod server;
mod shutdown;
mod timing;
pub mod tls;
mod version;

pub use accept::{Acceptor, Handshake};
pub use auth::denial::is_revocation;
pub use channel::{Channel, MESSAGE_LIMIT, channel, channel_to, unary};
pub use error::{Error, Happened};
pub use http::{HttpOptions, serve_http};
pub use identity::{ClusterId, ClusterIdError, Identity, NodeId, Role, is_of_distant_release};
pub use routes::{ServiceError, peer, principal};
pub use server::{Server, ServerHandle, check_exposure, listen};
pub use timing::pause_between_rounds;
pub use tls::explain::may_be_clock;
pub use tls::{Detour, detours, relay_to};
pub use version::{VERSIONS, Version, Versions};
