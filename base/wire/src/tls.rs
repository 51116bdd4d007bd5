//! Mutual TLS 1.3 for the TCP connections of both transports.
//!
//! [`secure`] attaches [`Credentials`] to a world's network. Every [`Server`](crate::Server),
//! [`channel`](crate::channel()) and bulk connection of that world then uses TLS. Unix sockets and
//! direct use of `world.net` stay plain. Peers are verified by CA, cluster, revocation and role,
//! not by host name.

mod client;
mod config;
mod credentials;
mod explain;
mod live;
mod net;
mod protocol;
mod server;
mod stream;
pub mod testing;

pub(crate) use client::connect;
pub use credentials::{CA_FILE, CERTIFICATE_FILE, Credentials, KEY_FILE, Mode, Pems};
pub use net::{bootstrap, credentials, deferred, install, is_required, secure};
pub(crate) use server::{Caller, accept, server_credentials};
