//! The two transports between processes.
//!
//! - **gRPC** (tonic) for everything except block data: [`Server`], [`channel()`], [`unary`].
//! - **Bulk frames** for block data: [`bulk::serve`], [`bulk::Client`]. Frames are pipelined,
//!   written without copying, and limited by credits.
//!
//! On both, a peer first presents its [`Identity`], and a cluster or version mismatch is refused
//! with an explanation. Every call has a deadline, and every [`Error`] says whether the call may
//! have been executed. [`check_exposure`] restricts where a listener may be bound.
//!
//! This crate treats the contents of messages as opaque.

mod accept;
pub mod bulk;
mod channel;
mod compat;
mod error;
mod identity;
mod routes;
mod server;
mod shutdown;
mod version;

pub use accept::{Acceptor, Handshake};
pub use channel::{Channel, MESSAGE_LIMIT, channel, unary};
pub use error::{Error, Happened};
pub use identity::{ClusterId, ClusterIdError, Identity, NodeId, Role};
pub use routes::{ServiceError, peer};
pub use server::{Server, ServerHandle, check_exposure, listen};
pub use version::{VERSIONS, Version, Versions};

#[doc(hidden)]
pub use compat::*;
