//! The server side of the lock service's gRPC interface: checks the caller's rights, decodes the
//! request, and calls a [`Service`].

use std::sync::Arc;

use async_trait::async_trait;
use futures_util::{StreamExt, stream::BoxStream};
use tonic::{Request, Response, Status};
use world::{Time, World};

use super::{MAX_RPC_TIMEOUT, invalid_request, to_status};
use crate::protocol::{
    access::{self, VolumeNames},
    convert::{
        DecodeError, decode_client, decode_lock_ops, decode_required_mode, decode_session_id,
        decode_span,
        groups::{decode_group_at, decode_group_command, encode_locks_to_recover},
        millis, required,
        transfer::{decode_transfer, encode_transferred},
    },
    error::Error,
    forfeiture::Resume,
    group::Shard,
    message::{Renewal, Seq},
    name::{Grant, Name, SessionId},
    namespace::Namespace,
    proto::{
        self,
        lock_service_server::{LockService, LockServiceServer},
    },
    service::{Reports, Service},
};

/// Exposes a [`Service`] over gRPC. Created by [`adapter`].
pub struct Adapter {
    pub(super) world: World,
    pub(super) service: Arc<dyn Service>,
    pub(super) names: VolumeNames,
}

/// Wraps `service` for registration with the coordinator's [`wire::Server`]. On a secured cluster,
/// `names` lets nodes use the volumes of their grants.
#[must_use]
pub fn adapter(
    world: &World,
    service: Arc<dyn Service>,
    names: VolumeNames,
) -> LockServiceServer<Adapter> {
    wire::limits!(LockServiceServer::new(Adapter { world: world.clone(), service, names }))
}

impl Adapter {
    pub(super) fn deadline(&self) -> Time {
        self.world.clock.now() + MAX_RPC_TIMEOUT
    }

    fn shard(&self, shard: u32) -> Result<Arc<dyn Service>, Status> {
        let home = (shard == Shard::HOME.0).then(|| Arc::clone(&self.service));
        let found = home.or_else(|| self.service.shard(Shard(shard)));
        found.ok_or_else(|| {
            invalid_request(DecodeError("this coordinator does not host the requested shard"))
        })
    }
}

fn done(result: Result<(), Error>) -> Result<Response<proto::Done>, Status> {
    match result {
        Ok(()) => Ok(Response::new(proto::Done {})),
        Err(error) => Err(to_status(&error)),
    }
}

type RpcResult<R> = Result<Response<R>, Status>;

#[async_trait]
impl LockService for Adapter {
    async fn open_session(&self, request: Request<proto::Open>) -> RpcResult<proto::Opened> {
        let principal = wire::principal(&request);
        let open = request.into_inner();
        let client = required(open.client).and_then(decode_client).map_err(invalid_request)?;
        let opened = match principal {
            Some(principal) => {
                let namespace = client.profile().namespace();
                let owner = access::session_owner(&principal, namespace, &self.names)?;
                self.service.open_owned(client, open.replace, owner, self.deadline()).await
            }
            None => self.service.open(client, open.replace, self.deadline()).await,
        };
        let opened = opened.map_err(|error| to_status(&error))?;
        let lease_ms = millis(opened.lease);
        Ok(Response::new(proto::Opened { session: opened.session.0, lease_ms }))
    }

    async fn request(&self, request: Request<proto::Batch>) -> RpcResult<proto::Done> {
        access::check_session(&request, request.get_ref().session)?;
        let (principal, batch) = (wire::principal(&request), request.into_inner());
        let session = decode_session_id(batch.session).map_err(invalid_request)?;
        let asks = decode_lock_ops(batch.asks).map_err(invalid_request)?;
        if let Some(principal) = principal {
            access::check_namespaces(&principal, (session, &asks), &self.names)?;
        }
        let service = self.shard(batch.shard)?;
        done(service.request(session, Seq(batch.seq), &asks, self.deadline()).await)
    }

    type ListenStream = BoxStream<'static, Result<proto::Events, Status>>;

    async fn listen(&self, request: Request<proto::Session>) -> RpcResult<Self::ListenStream> {
        access::check_session(&request, request.get_ref().session)?;
        let request = request.into_inner();
        let session = decode_session_id(request.session).map_err(invalid_request)?;
        let events = self.shard(request.shard)?.listen(session, self.deadline()).await;
        let events = events.map_err(|error| to_status(&error))?;
        let stream = events
            .map(|group| Ok(proto::Events { events: group.iter().map(Into::into).collect() }));
        Ok(Response::new(stream.boxed()))
    }

    async fn renew(&self, request: Request<proto::Renewal>) -> RpcResult<proto::Done> {
        access::check_session(&request, request.get_ref().session)?;
        let renewal = request.into_inner();
        let session = decode_session_id(renewal.session).map_err(invalid_request)?;
        let renewal = Renewal { report: renewal.report, flushing: renewal.flushing };
        done(self.service.renew(session, renewal, self.deadline()).await)
    }

    async fn close_session(&self, request: Request<proto::Session>) -> RpcResult<proto::Done> {
        access::check_session(&request, request.get_ref().session)?;
        let session = decode_session_id(request.into_inner().session).map_err(invalid_request)?;
        done(self.service.close(session, self.deadline()).await)
    }

    async fn tell_recovered(&self, request: Request<proto::Recovered>) -> RpcResult<proto::Done> {
        access::check_session(&request, request.get_ref().by)?;
        let recovered = request.into_inner();
        let (dead, by) = (
            decode_session_id(recovered.dead).map_err(invalid_request)?,
            decode_session_id(recovered.by).map_err(invalid_request)?,
        );
        done(self.service.recovered(dead, by, Grant(recovered.seen), self.deadline()).await)
    }

    async fn list_sessions(
        &self,
        request: Request<proto::SessionsQuestion>,
    ) -> RpcResult<proto::SessionRows> {
        let question = request.into_inner();
        let reports = match &question.only[..] {
            [] if question.omits_reports => Reports::Omitted,
            [] => Reports::Fresh,
            only => Reports::Of(only.iter().copied().map(SessionId).collect()),
        };
        let rows = self.shard(question.shard)?.list_sessions(reports, self.deadline()).await;
        let rows = rows.map_err(|error| to_status(&error))?;
        Ok(Response::new(proto::SessionRows { rows: rows.iter().map(Into::into).collect() }))
    }

    async fn list_locks(&self, request: Request<proto::Question>) -> RpcResult<proto::LockRows> {
        let rows = self.shard(request.into_inner().shard)?.locks(self.deadline()).await;
        let rows = rows.map_err(|error| to_status(&error))?;
        Ok(Response::new((&rows).into()))
    }

    type RelayStream = BoxStream<'static, Result<proto::Relayed, Status>>;

    async fn relay(
        &self,
        request: Request<tonic::Streaming<proto::Relayed>>,
    ) -> RpcResult<Self::RelayStream> {
        self.serve_relay(request).await.map(Response::new)
    }

    async fn report_crash(&self, request: Request<proto::Crash>) -> RpcResult<proto::Done> {
        access::check_session(&request, request.get_ref().session)?;
        let proto::Crash { session, nonce, is_cache_gone } = request.into_inner();
        let session = decode_session_id(session).map_err(invalid_request)?;
        done(self.service.report_crash(session, nonce, is_cache_gone, self.deadline()).await)
    }

    async fn retain_session(&self, request: Request<proto::Retain>) -> RpcResult<proto::Done> {
        access::check_session(&request, request.get_ref().session)?;
        let request = request.into_inner();
        let session = decode_session_id(request.session).map_err(invalid_request)?;
        let retention = std::time::Duration::from_millis(request.retention_ms);
        done(self.service.retain(session, retention, self.deadline()).await)
    }

    async fn resume_session(&self, request: Request<proto::Resume>) -> RpcResult<proto::Forfeited> {
        access::check_session(&request, request.get_ref().session)?;
        let resume = Resume::decode(request.into_inner()).map_err(invalid_request)?;
        let forfeited = self.service.resume(resume, self.deadline()).await;
        Ok(Response::new(forfeited.map_err(|error| to_status(&error))?.encode()))
    }

    async fn find_silent_blockers(
        &self,
        request: Request<proto::WantedSpans>,
    ) -> RpcResult<proto::BlockedSpans> {
        access::check_session(&request, request.get_ref().session)?;
        let proto::WantedSpans { session, spans, mode } = request.into_inner();
        let session = decode_session_id(session).map_err(invalid_request)?;
        let mode = decode_required_mode(mode).map_err(invalid_request)?;
        let spans: Result<Vec<_>, _> = spans.into_iter().map(Some).map(decode_span).collect();
        let spans = spans.map_err(invalid_request)?;
        let found = self.service.find_silent_blockers(session, &spans, mode, self.deadline()).await;
        let is_blocked = found.map_err(|error| to_status(&error))?;
        Ok(Response::new(proto::BlockedSpans { is_blocked }))
    }

    async fn expire_silent(
        &self,
        request: Request<proto::SilentSessions>,
    ) -> RpcResult<proto::Done> {
        let (principal, request) = (wire::principal(&request), request.into_inner());
        let namespace = u16::try_from(request.namespace)
            .map(Namespace)
            .map_err(|_| invalid_request(DecodeError("an invalid namespace")))?;
        if let Some(principal) = principal {
            access::check_writer(&principal, namespace, &self.names)?;
        }
        let only = request.session.map(SessionId);
        done(self.service.expire_silent(namespace, only, self.deadline()).await)
    }

    async fn list_groups(&self, _: Request<proto::Question>) -> RpcResult<proto::Assignment> {
        let assignment = self.service.groups(self.deadline()).await;
        let assignment = assignment.map_err(|error| to_status(&error))?;
        Ok(Response::new((&assignment).into()))
    }

    async fn list_load(&self, request: Request<proto::Question>) -> RpcResult<proto::Loads> {
        let loads = self.shard(request.into_inner().shard)?.load(self.deadline()).await;
        let loads = loads.map_err(|error| to_status(&error))?;
        Ok(Response::new(proto::Loads { rows: loads.iter().map(Into::into).collect() }))
    }

    async fn transfer_locks(
        &self,
        request: Request<proto::Transfer>,
    ) -> RpcResult<proto::Transferred> {
        access::check_session(&request, request.get_ref().from)?;
        access::check_session(&request, request.get_ref().to)?;
        let transfer = decode_transfer(request.get_ref()).map_err(invalid_request)?;
        let reply = self.shard(request.get_ref().shard)?.transfer(transfer, self.deadline()).await;
        Ok(Response::new(encode_transferred(&reply.map_err(|error| to_status(&error))?)))
    }

    async fn tell_estate(&self, request: Request<proto::Session>) -> RpcResult<proto::Estate> {
        let request = request.into_inner();
        let dead = decode_session_id(request.session).map_err(invalid_request)?;
        let locks = self.shard(request.shard)?.estate(dead, self.deadline()).await;
        let locks = locks.map_err(|error| to_status(&error))?;
        Ok(Response::new(encode_locks_to_recover(&locks)))
    }

    async fn direct(&self, request: Request<proto::Directed>) -> RpcResult<proto::GroupReply> {
        let principal = wire::principal(&request);
        let request = request.into_inner();
        let command =
            required(request.command).and_then(decode_group_command).map_err(invalid_request)?;
        access::check_group_command(principal.as_deref(), &command)?;
        let reply = self.shard(request.shard)?.direct(command, self.deadline()).await;
        Ok(Response::new(reply.map_err(|error| to_status(&error))?.into()))
    }

    async fn export(&self, request: Request<proto::ExportGroup>) -> RpcResult<proto::GroupPart> {
        let request = request.into_inner();
        let (group, by) = decode_group_at(request.group).map_err(invalid_request)?;
        let service = self.shard(request.shard)?;
        let part = service.export(group, by, Name(request.from), self.deadline()).await;
        let part = part.map_err(|error| to_status(&error))?;
        Ok(Response::new((&part).into()))
    }

    async fn accuse(&self, request: Request<proto::Accused>) -> RpcResult<proto::Done> {
        let request = request.into_inner();
        let session = decode_session_id(request.session).map_err(invalid_request)?;
        done(self.service.accuse(session, request.hopeless, self.deadline()).await)
    }
}
