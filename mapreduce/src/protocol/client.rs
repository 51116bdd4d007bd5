//! The gRPC client for a worker in another process.

use std::time::Duration;

use async_trait::async_trait;
use tonic::{Request, Response, Status};
use world::{Address, World};

use super::service::Service;
use crate::{
    error::Error,
    proto::{
        CancelRequest, EndRequest, FeedReply, FeedRequest, FetchReply, FetchRequest, HelloReply,
        HelloRequest, JobsReply, JobsRequest, KillRequest, LogsReply, LogsRequest, MapReply,
        MapRequest, PingReply, PingRequest, ReduceReply, ReduceRequest,
        workers_client::WorkersClient,
    },
};

/// Timeout of control RPCs.
const RPC_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout of one read of map output or of the history.
const FETCH_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout of a whole attempt. Only a backstop: heartbeats detect dead workers, and the task
/// timeout detects hung programs.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(7 * 24 * 3600);

pub(crate) struct Client {
    world: World,
    place: String,
    stub: WorkersClient<wire::Channel>,
}

impl Client {
    pub(crate) fn new(world: &World, identity: wire::Identity, address: &Address) -> Self {
        let channel = wire::channel_to(world, identity, address, wire::Role::Worker);
        let stub = wire::limits!(WorkersClient::new(channel));
        Self { world: world.clone(), place: address.to_string(), stub }
    }

    /// Sends one RPC and waits up to `timeout` for the reply.
    async fn call<M, R, F>(
        &self,
        timeout: Duration,
        message: M,
        call: impl FnOnce(WorkersClient<wire::Channel>, Request<M>) -> F,
    ) -> Result<R, Error>
    where
        F: Future<Output = Result<Response<R>, Status>>,
    {
        let stub = self.stub.clone();
        let deadline = self.world.clock.now() + timeout;
        let reply = wire::unary(&self.world, deadline, message, |request| call(stub, request));
        let failed = |error: wire::Error| Error::Worker {
            place: self.place.clone(),
            reason: error.to_string(),
        };
        reply.await.map_err(failed)
    }
}

/// Calls a method of the generated stub with a timeout.
macro_rules! rpc {
    ($client:ident . $method:ident ($message:expr), $timeout:ident) => {
        $client.call(
            $timeout,
            $message,
            |mut stub, request| async move { stub.$method(request).await },
        )
    };
}

#[async_trait]
impl Service for Client {
    async fn hello(&self) -> Result<HelloReply, Error> {
        rpc!(self.hello(HelloRequest {}), RPC_TIMEOUT).await
    }

    async fn map(&self, request: MapRequest) -> Result<MapReply, Error> {
        rpc!(self.map(request), ATTEMPT_TIMEOUT).await
    }

    async fn reduce(&self, request: ReduceRequest) -> Result<ReduceReply, Error> {
        rpc!(self.reduce(request), ATTEMPT_TIMEOUT).await
    }

    async fn feed(&self, request: FeedRequest) -> Result<FeedReply, Error> {
        rpc!(self.feed(request), RPC_TIMEOUT).await
    }

    async fn fetch(&self, request: FetchRequest) -> Result<FetchReply, Error> {
        rpc!(self.fetch(request), FETCH_TIMEOUT).await
    }

    async fn cancel(&self, request: CancelRequest) -> Result<(), Error> {
        rpc!(self.cancel(request), RPC_TIMEOUT).await.map(|_| ())
    }

    async fn ping(&self, request: PingRequest) -> Result<PingReply, Error> {
        rpc!(self.ping(request), RPC_TIMEOUT).await
    }

    async fn end(&self, request: EndRequest) -> Result<(), Error> {
        rpc!(self.end(request), RPC_TIMEOUT).await.map(|_| ())
    }

    async fn jobs(&self, over: bool) -> Result<JobsReply, Error> {
        let timeout = if over { FETCH_TIMEOUT } else { RPC_TIMEOUT };
        rpc!(self.jobs(JobsRequest { over }), timeout).await
    }

    async fn kill(&self, job: u64) -> Result<bool, Error> {
        rpc!(self.kill(KillRequest { job }), RPC_TIMEOUT).await.map(|reply| reply.known)
    }

    async fn logs(&self, job: u64, kept: bool) -> Result<LogsReply, Error> {
        let timeout = if kept { FETCH_TIMEOUT } else { RPC_TIMEOUT };
        rpc!(self.logs(LogsRequest { job, kept }), timeout).await
    }
}
