//! The gRPC server of a worker.

use std::sync::Arc;

use tonic::{Request, Response, Status};
use wire::{
    auth::Denied,
    rights::{self, Access},
};

use super::{Worker, admission};
use crate::{
    data::files::User,
    error::Error,
    proto::{
        CancelReply, CancelRequest, EndReply, EndRequest, FeedReply, FeedRequest, FetchReply,
        FetchRequest, HelloReply, HelloRequest, JobsReply, JobsRequest, KillReply, KillRequest,
        LogsReply, LogsRequest, MapReply, MapRequest, PingReply, PingRequest, ReduceReply,
        ReduceRequest,
        workers_server::{Workers, WorkersServer},
    },
    protocol::{
        history::{Stored, decode_status, encode_status},
        service::Service as _,
        spec::JobSpec,
        submitter::Submitter,
    },
};

/// Serves a worker over gRPC.
pub struct Server(Arc<Worker>);

/// The gRPC service of `worker`, for [`wire::Server::service`].
#[must_use]
pub fn server(worker: &Arc<Worker>) -> WorkersServer<Server> {
    wire::limits!(WorkersServer::new(Server(worker.clone())))
}

#[expect(clippy::needless_pass_by_value, reason = "map_err passes the error by value")]
fn status(error: Error) -> Status {
    Status::internal(error.to_string())
}

/// Checks the `user` of a request if the caller's certificate limits it. `user` returns `None` if
/// the request names none.
fn check_user<T>(
    request: &Request<T>,
    user: impl FnOnce(&T) -> Option<User>,
) -> Result<(), String> {
    match wire::principal(request).filter(|caller| !admission::is_unlimited(caller)) {
        // A job without a user runs as root.
        Some(caller) => {
            admission::check_claim(&caller, &user(request.get_ref()).unwrap_or_default())
        }
        None => Ok(()),
    }
}

fn of_another_user(job: u64) -> Status {
    Denied(format!("job {job:016x} belongs to another user")).into()
}

fn spec_user(spec: &[u8]) -> Option<User> {
    Some(JobSpec::decode(spec).ok()?.user)
}

impl Server {
    /// Checks that the caller may change this worker's volume.
    fn check_volume<T>(&self, request: &Request<T>) -> Result<(), Denied> {
        let Some(caller) = wire::principal(request) else { return Ok(()) };
        rights::require_volume(&caller, self.0.options.volume(), Access::ReadWrite)
    }

    /// Checks that the caller may act for the user of `job`, if this worker knows the job.
    fn check_job<T>(&self, request: &Request<T>, job: u64) -> Result<(), Status> {
        self.check_volume(request)?;
        let Some(user) = self.0.store.user(job) else { return Ok(()) };
        check_user(request, |_| Some(user)).map_err(|_| of_another_user(job))
    }
}

#[async_trait::async_trait]
impl Workers for Server {
    async fn hello(&self, _: Request<HelloRequest>) -> Result<Response<HelloReply>, Status> {
        self.0.hello().await.map(Response::new).map_err(status)
    }

    async fn map(&self, request: Request<MapRequest>) -> Result<Response<MapReply>, Status> {
        self.check_volume(&request)?;
        if let Err(reason) = check_user(&request, |request| spec_user(&request.spec)) {
            return Ok(Response::new(MapReply::fatal(&reason)));
        }
        self.0.map(request.into_inner()).await.map(Response::new).map_err(status)
    }

    async fn reduce(
        &self,
        request: Request<ReduceRequest>,
    ) -> Result<Response<ReduceReply>, Status> {
        self.check_volume(&request)?;
        if let Err(reason) = check_user(&request, |request| spec_user(&request.spec)) {
            return Ok(Response::new(ReduceReply::fatal(&reason)));
        }
        self.0.reduce(request.into_inner()).await.map(Response::new).map_err(status)
    }

    async fn feed(&self, request: Request<FeedRequest>) -> Result<Response<FeedReply>, Status> {
        self.check_job(&request, request.get_ref().job)?;
        self.0.feed(request.into_inner()).await.map(Response::new).map_err(status)
    }

    async fn fetch(&self, request: Request<FetchRequest>) -> Result<Response<FetchReply>, Status> {
        self.check_volume(&request)?;
        self.0.fetch(request.into_inner()).await.map(Response::new).map_err(status)
    }

    async fn cancel(
        &self,
        request: Request<CancelRequest>,
    ) -> Result<Response<CancelReply>, Status> {
        self.check_job(&request, request.get_ref().job)?;
        self.0.cancel(request.into_inner()).await.map_err(status)?;
        Ok(Response::new(CancelReply {}))
    }

    async fn ping(&self, request: Request<PingRequest>) -> Result<Response<PingReply>, Status> {
        self.check_volume(&request)?;
        let user = |request: &PingRequest| Some(Submitter::decode(&request.submitter)?.user);
        if let Err(reason) = check_user(&request, user) {
            return Ok(Response::new(PingReply::refusal(&reason)));
        }
        self.0.ping(request.into_inner()).await.map(Response::new).map_err(status)
    }

    async fn end(&self, request: Request<EndRequest>) -> Result<Response<EndReply>, Status> {
        self.check_job(&request, request.get_ref().job)?;
        self.0.end(request.into_inner()).await.map_err(status)?;
        Ok(Response::new(EndReply {}))
    }

    async fn jobs(&self, request: Request<JobsRequest>) -> Result<Response<JobsReply>, Status> {
        let mut reply = self.0.jobs(request.get_ref().over).await.map_err(status)?;
        if let Some(caller) = wire::principal(&request) {
            // A node of another volume may run jobs as any user, but not here.
            let may_use = self.check_volume(&request).is_ok();
            for row in &mut reply.jobs {
                let Stored { view, uid } = decode_status(&row.view);
                if !may_use || !admission::may_see(&caller, uid) {
                    row.view = encode_status(&view.public(), uid);
                }
            }
        }
        Ok(Response::new(reply))
    }

    async fn kill(&self, request: Request<KillRequest>) -> Result<Response<KillReply>, Status> {
        self.check_job(&request, request.get_ref().job)?;
        let known = self.0.kill(request.into_inner().job).await.map_err(status)?;
        Ok(Response::new(KillReply { known }))
    }

    async fn logs(&self, request: Request<LogsRequest>) -> Result<Response<LogsReply>, Status> {
        self.check_job(&request, request.get_ref().job)?;
        let &LogsRequest { job, kept } = request.get_ref();
        if let Some(caller) = wire::principal(&request).filter(|it| !admission::is_unlimited(it))
            && self.0.store.user(job).is_none()
            && kept
        {
            let rows = self.0.jobs(true).await.map_err(status)?.jobs;
            let uid =
                rows.iter().rfind(|it| it.job == job).and_then(|it| decode_status(&it.view).uid);
            if !admission::may_see(&caller, uid) {
                return Err(of_another_user(job));
            }
        }
        self.0.logs(job, kept).await.map(Response::new).map_err(status)
    }
}
