//! The volume map: which servers keep which groups of chunks, who may act on them, and which
//! sessions are fenced. A replicated state machine, the leader's service around it, and its wire.
//!
//! It is never on the data path and knows no block.

mod api;
mod client;
mod codec;
pub(crate) mod log;
pub(crate) mod machine;
mod rpc;
mod service;

#[cfg(test)]
mod tests;

pub use api::{Change, MapError, MapService, MapView, ServerInfo, ServerState};
pub use client::MapClient;
pub use log::Log;
pub use machine::{MAIN, Map};
pub use rpc::{MapRpc, RemoteMap};
pub use service::{MapConfig, MapServer};

#[doc(hidden)]
pub use crate::compat::map::*;
