//! The worker RPC interface, implemented by the worker and by its gRPC client.

use std::fmt::Display;

use async_trait::async_trait;

use crate::{
    error::Error,
    proto::{
        CancelRequest, EndRequest, FeedReply, FeedRequest, FetchReply, FetchRequest, HelloReply,
        JobsReply, LogsReply, MapReply, MapRequest, PingReply, PingRequest, ReduceReply,
        ReduceRequest,
    },
};

/// The RPCs of a worker; see `mapreduce.proto`. A failed task is a normal reply. An error means
/// that the worker was unreachable or rejected the call.
#[async_trait]
pub(crate) trait Service: Send + Sync {
    async fn hello(&self) -> Result<HelloReply, Error>;
    async fn map(&self, request: MapRequest) -> Result<MapReply, Error>;
    async fn reduce(&self, request: ReduceRequest) -> Result<ReduceReply, Error>;
    async fn feed(&self, request: FeedRequest) -> Result<FeedReply, Error>;
    async fn fetch(&self, request: FetchRequest) -> Result<FetchReply, Error>;
    async fn cancel(&self, request: CancelRequest) -> Result<(), Error>;
    async fn ping(&self, request: PingRequest) -> Result<PingReply, Error>;
    async fn end(&self, request: EndRequest) -> Result<(), Error>;
    async fn jobs(&self, over: bool) -> Result<JobsReply, Error>;
    async fn kill(&self, job: u64) -> Result<bool, Error>;
    async fn logs(&self, job: u64, kept: bool) -> Result<LogsReply, Error>;
}

impl MapReply {
    /// A failure that ends the job.
    pub(crate) fn fatal(reason: &dyn Display) -> Self {
        Self { failed: reason.to_string(), fatal: true, ..Self::default() }
    }
}

impl ReduceReply {
    /// A failure that ends the job.
    pub(crate) fn fatal(reason: &dyn Display) -> Self {
        Self { failed: reason.to_string(), fatal: true, ..Self::default() }
    }
}

impl PingReply {
    /// A refusal of the job's user, which ends the job.
    pub(crate) fn refusal(reason: &dyn Display) -> Self {
        Self { refused: reason.to_string(), ..Self::default() }
    }
}
