//! The messages of the block store, and the traits that carry them.
//!
//! - [`message`]: requests from clients to block servers, and between the members of a chain.
//! - [`bulk`]: the transport for those requests, over `wire::bulk` or within one process.
//! - [`link`]: requests from block servers to the volume map.
//! - [`identity`]: the evidence that ties a block server's data to one volume map.

pub mod bulk;
pub mod identity;
pub mod link;
pub mod message;
