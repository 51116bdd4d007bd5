//! The registry interface, implemented by the server, the gRPC client and the router.

use async_trait::async_trait;
use futures_util::stream::BoxStream;
use world::Time;

use crate::protocol::{
    error::Error,
    message::{
        Seq,
        registry::{Op, OpResults, Query, QueryResults, Revision, WatchBatch, WatchSpec},
    },
    name::SessionId,
};

/// A watch's notifications, in order. The stream ends when the server stops or cannot continue
/// without a gap; the client then watches again.
pub type WatchBatches = BoxStream<'static, WatchBatch>;

/// The maximum number of operations or queries in one call.
pub(crate) const MAX_BATCH_LEN: usize = 256;

/// The registry. Any call may fail with [`Error::Unreachable`] and an unknown outcome. All calls
/// are safe to retry.
#[async_trait]
pub trait Store: Send + Sync {
    /// Applies `ops` in order, each atomically. Leader only. A retry with the same `seq` returns
    /// the original results.
    async fn change(
        &self,
        session: SessionId,
        seq: Seq,
        ops: &[Op],
        deadline: Time,
    ) -> Result<OpResults, Error>;

    /// Reads from this server's replica, once the replica has reached revision `seen`.
    async fn read(
        &self,
        queries: &[Query],
        seen: Revision,
        deadline: Time,
    ) -> Result<QueryResults, Error>;

    /// Returns a revision that was current at some point during the call. Leader only.
    async fn sync(&self, deadline: Time) -> Result<Revision, Error>;

    /// Starts a watch once this server's replica has reached revision `seen`. A change is queued on
    /// the stream before any read from this server can observe it.
    async fn watch(
        &self,
        watching: WatchSpec,
        seen: Revision,
        deadline: Time,
    ) -> Result<WatchBatches, Error>;
}
