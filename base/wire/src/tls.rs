//! Mutual TLS 1.3 for the TCP connections of both transports.
//!
//! [`secure`] attaches [`Credentials`] to a world's network. Every [`Server`](crate::Server),
//! [`channel`](crate::channel()) and bulk connection of that world then uses TLS. Unix sockets and
//! direct use of `world.net` stay plain. Peers are verified by CA, cluster, revocation and role,
//! not by host name.
//!
//! If the direct path to a server fails, its connections take a detour: `paths` records the route to
//! each server, `detour` chooses it, and `relay` serves the detours of other processes.

mod client;
mod config;
mod credentials;
mod detour;
mod dial;
pub(crate) mod explain;
mod live;
mod net;
mod paths;
mod protocol;
mod relay;
mod server;
mod stream;
pub mod testing;

pub(crate) use client::connect;
pub use credentials::{CA_FILE, CERTIFICATE_FILE, Credentials, KEY_FILE, Mode, Pems};
pub(crate) use detour::{suspect_if_slow, suspect_path};
pub use net::{
    Detour, bootstrap, credentials, deferred, detours, install, is_required, relay_to, secure,
};
pub(crate) use paths::Route;
pub(crate) use protocol::read_address;
pub(crate) use server::{Caller, accept, server_credentials};
