//! The traits that carry requests to block servers.

use std::sync::Arc;

use async_trait::async_trait;
use world::{Address, Time};

use super::{
    message::Refusal,
    request::{Read, Reply, Request},
};
use crate::{
    disk::Fence,
    ids::{ChainVersion, Group, ServerId, Volume},
};

/// A call got no reply: it was not sent, was lost, or timed out. The request may have been
/// executed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("no reply: {0}")]
pub struct Unanswered(pub String);

/// A block server, as clients and other block servers see it.
#[async_trait]
pub trait Service: Send + Sync {
    /// Sends a request and waits for the reply until `deadline`, on the caller's clock. The time in
    /// which the request or its reply waits in a queue that advances need not count.
    async fn call(&self, request: Request, deadline: Time) -> Result<Reply, Unanswered>;

    /// As [`Service::call`], for a [`Request::Read`] whose caller verifies the checksums in the
    /// reply. The server may send stored pages without verifying them. After a mismatch the caller
    /// repeats the read with [`Service::call`], so that the server detects and repairs the damage.
    async fn read_unverified(&self, read: Read, deadline: Time) -> Result<Reply, Unanswered> {
        self.call(Request::Read(read), deadline).await
    }
}

/// A block server in this process, with the facts that the check of a caller's rights needs.
pub trait LocalService: Service {
    /// The members of version `chain` of a group's chain. Over TLS, only they may send this server
    /// replication requests.
    ///
    /// # Errors
    /// [`Refusal::Stale`] unless the server has that version.
    fn chain_members(&self, group: Group, chain: ChainVersion) -> Result<Vec<ServerId>, Refusal>;

    /// Whether this server refuses `session`.
    fn is_fenced(&self, session: Fence) -> bool;

    /// The name under which the right to use `volume` is granted.
    ///
    /// # Errors
    /// If the server knows no such snapshot or named volume.
    fn volume_name(&self, volume: Volume) -> Result<String, Refusal>;
}

/// Connects to block servers, in this process or remote.
pub trait Dial: Send + Sync {
    /// Returns a handle for `server` at `address`. Never blocks: the first call connects. Repeated
    /// dials may return the same handle.
    fn dial(&self, server: ServerId, address: &Address) -> Arc<dyn Service>;

    /// Like [`Dial::dial`], for forwarding a mutation that has already travelled `hops` hops (zero
    /// at the head).
    ///
    /// Each hop count needs its own flow-control window. A forward waits for the next hop, so
    /// chains that form a cycle would deadlock on a shared window.
    fn dial_hop(&self, server: ServerId, address: &Address, _hops: usize) -> Arc<dyn Service> {
        self.dial(server, address)
    }
}
