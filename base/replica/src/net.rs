//! Communication between nodes: the [`Transport`](transport::Transport) trait, its gRPC and
//! in-process implementations, and the administrative RPCs.

pub(crate) mod admin;
pub(crate) mod local;
pub(crate) mod mesh;
mod proto;
mod route;
pub(crate) mod rules;
pub(crate) mod send_queue;
pub(crate) mod transport;
