//! The gRPC server of a worker.

use std::sync::Arc;

use tonic::{Request, Response, Status};

use super::Worker;
use crate::{
    error::Error,
    proto::{
        CancelReply, CancelRequest, EndReply, EndRequest, FeedReply, FeedRequest, FetchReply,
        FetchRequest, HelloReply, HelloRequest, JobsReply, JobsRequest, KillReply, KillRequest,
        LogsReply, LogsRequest, MapReply, MapRequest, PingReply, PingRequest, ReduceReply,
        ReduceRequest,
        workers_server::{Workers, WorkersServer},
    },
    protocol::service::Service,
};

/// Serves a worker over gRPC.
pub struct Server(Arc<dyn Service>);

/// The gRPC service of `worker`, for [`wire::Server::service`].
#[must_use]
pub fn server(worker: &Arc<Worker>) -> WorkersServer<Server> {
    wire::limits!(WorkersServer::new(Server(worker.clone())))
}

#[expect(clippy::needless_pass_by_value, reason = "map_err passes the error by value")]
fn status(error: Error) -> Status {
    Status::internal(error.to_string())
}

#[async_trait::async_trait]
impl Workers for Server {
    async fn hello(&self, _: Request<HelloRequest>) -> Result<Response<HelloReply>, Status> {
        self.0.hello().await.map(Response::new).map_err(status)
    }

    async fn map(&self, request: Request<MapRequest>) -> Result<Response<MapReply>, Status> {
        self.0.map(request.into_inner()).await.map(Response::new).map_err(status)
    }

    async fn reduce(
        &self,
        request: Request<ReduceRequest>,
    ) -> Result<Response<ReduceReply>, Status> {
        self.0.reduce(request.into_inner()).await.map(Response::new).map_err(status)
    }

    async fn feed(&self, request: Request<FeedRequest>) -> Result<Response<FeedReply>, Status> {
        self.0.feed(request.into_inner()).await.map(Response::new).map_err(status)
    }

    async fn fetch(&self, request: Request<FetchRequest>) -> Result<Response<FetchReply>, Status> {
        self.0.fetch(request.into_inner()).await.map(Response::new).map_err(status)
    }

    async fn cancel(
        &self,
        request: Request<CancelRequest>,
    ) -> Result<Response<CancelReply>, Status> {
        self.0.cancel(request.into_inner()).await.map_err(status)?;
        Ok(Response::new(CancelReply {}))
    }

    async fn ping(&self, request: Request<PingRequest>) -> Result<Response<PingReply>, Status> {
        self.0.ping(request.into_inner()).await.map(Response::new).map_err(status)
    }

    async fn end(&self, request: Request<EndRequest>) -> Result<Response<EndReply>, Status> {
        self.0.end(request.into_inner()).await.map_err(status)?;
        Ok(Response::new(EndReply {}))
    }

    async fn jobs(&self, request: Request<JobsRequest>) -> Result<Response<JobsReply>, Status> {
        self.0.jobs(request.into_inner().over).await.map(Response::new).map_err(status)
    }

    async fn kill(&self, request: Request<KillRequest>) -> Result<Response<KillReply>, Status> {
        let known = self.0.kill(request.into_inner().job).await.map_err(status)?;
        Ok(Response::new(KillReply { known }))
    }

    async fn logs(&self, request: Request<LogsRequest>) -> Result<Response<LogsReply>, Status> {
        let LogsRequest { job, kept } = request.into_inner();
        self.0.logs(job, kept).await.map(Response::new).map_err(status)
    }
}
