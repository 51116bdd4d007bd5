//! The messages of the block store, and the traits that carry them.
//!
//! - [`request`]: requests from clients to block servers, and between the members of a chain.
//! - [`message`], [`mutation`] and [`journal`]: their parts.
//! - `mutation_codec`: barriers and purges as changes of reserved volumes.
//! - [`service`]: the traits of a block server.
//! - [`bulk`]: the transport for the messages, over `wire::bulk` or within one process.
//! - [`link`]: requests from block servers to the volume map.
//! - [`identity`]: the evidence that ties a block server's data to one volume map.
//! - `map_file`: how a block server stores that evidence.
//! - [`empty_disk`]: how a block server learns whether it may format an empty directory.
//! - [`inventory`]: what a block server reports when the volume map is rebuilt.
//! - `settings`: what an operator sets for the whole cluster while it serves.
//! - `machines`: what the supervisor of a machine reports and learns.
//! - `margins`: the free space that backfills leave to the writers.
//! - `room`: whether all copies of the data fit above those margins.
//! - `journal_loss`: journals without a read quorum, and the consent to recover them.
//! - `rollback`: block servers that run on old images of their disks.

pub mod bulk;
pub(crate) mod chain_record;
mod chains;
pub mod empty_disk;
mod four_sums;
pub mod identity;
pub mod inventory;
pub mod journal;
pub(crate) mod journal_loss;
pub mod link;
pub(crate) mod machines;
pub(crate) mod map_file;
pub(crate) mod margins;
pub mod message;
pub mod mutation;
pub(crate) mod mutation_codec;
pub mod request;
pub(crate) mod rollback;
pub(crate) mod room;
pub mod service;
pub(crate) mod settings;
