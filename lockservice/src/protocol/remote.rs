//! The lock service over gRPC: the client stub ([`Remote`]) and the server side ([`adapter`]).

pub(crate) mod registry;
mod relay;

use std::sync::Arc;

use async_trait::async_trait;
use futures_util::{StreamExt, stream::BoxStream};
use tonic::{Code, Request, Response, Status, metadata::MetadataValue};
use wire::{auth::Denied, rights::SessionOwner};
use world::{Address, Time, World};

use crate::protocol::{
    access::{self, VolumeNames},
    convert::{
        DecodeError, decode_client, decode_event, decode_lock_ops, decode_lock_rows,
        decode_session_id, decode_session_row,
        groups::{
            decode_assignment, decode_group_at, decode_group_command, decode_group_reply,
            decode_loads, decode_locks_to_recover, decode_part, encode_group_at,
            encode_locks_to_recover,
        },
        millis, required,
        transfer::{decode_transfer, decode_transferred, encode_transfer, encode_transferred},
    },
    error::Error,
    group::{LockGroup, MoveId, Shard},
    message::{
        Assignment, Client, GroupCommand, GroupPart, GroupReply, LoadRow, LockOp, LockRows,
        LocksToRecover, Opened, Renewal, Seq, SessionRow,
    },
    name::{Grant, Name, SessionId},
    namespace::Namespace,
    proto::{
        self,
        lock_service_client::LockServiceClient,
        lock_service_server::{LockService, LockServiceServer},
    },
    relay::Relay,
    service::{self, Events, Service},
    transfer::{Transfer, Transferred},
};

/// The gRPC metadata key that carries the [`Error`] variant.
const ERROR_KEY: &str = "plumeria-lock-error";
/// The maximum duration of one RPC.
pub(crate) const MAX_RPC_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(30);

pub(crate) fn to_status(error: &Error) -> Status {
    let (code, tag) = match error {
        Error::Denied(reason) => return Denied(reason.clone()).into(),
        Error::Expired => (Code::FailedPrecondition, "expired".to_owned()),
        Error::Closed => (Code::FailedPrecondition, "closed".to_owned()),
        Error::Recovering => (Code::FailedPrecondition, "recovering".to_owned()),
        Error::Full => (Code::ResourceExhausted, "full".to_owned()),
        Error::Deadline => (Code::DeadlineExceeded, "deadline".to_owned()),
        Error::Unreachable => (Code::Unavailable, "unreachable".to_owned()),
        Error::Moved { group, by } => (Code::Aborted, format!("moved {} {}", group.number(), by.0)),
        Error::Unmet => (Code::Unavailable, "unmet".to_owned()),
        Error::NotLeader { leader: None } => (Code::Unavailable, "not-leader".to_owned()),
        Error::NotLeader { leader: Some(id) } => (Code::Unavailable, format!("not-leader {id}")),
        Error::Protocol(_) | Error::Path(_) | Error::Node { .. } | Error::Straddles => {
            (Code::InvalidArgument, "protocol".to_owned())
        }
    };
    let mut status = Status::new(code, error.to_string());
    if let Ok(tag) = MetadataValue::try_from(tag) {
        status.metadata_mut().insert(ERROR_KEY, tag);
    }
    status
}

pub(crate) fn from_status(status: Status) -> Error {
    let tag = status.metadata().get(ERROR_KEY).and_then(|tag| tag.to_str().ok());
    match tag.map(|tag| tag.split_once(' ').unwrap_or((tag, ""))) {
        Some(("expired", _)) => Error::Expired,
        Some(("closed", _)) => Error::Closed,
        Some(("recovering", _)) => Error::Recovering,
        Some(("full", _)) => Error::Full,
        Some(("deadline", _)) => Error::Deadline,
        Some(("moved", at)) => parse_moved(at).unwrap_or(Error::Unreachable),
        Some(("unmet", _)) => Error::Unmet,
        Some(("not-leader", id)) => Error::NotLeader { leader: id.parse().ok() },
        Some(("protocol", _)) => Error::Protocol(status.message().to_owned()),
        Some(_) => Error::Unreachable,
        None => from_transport(wire::Error::from(status)),
    }
}

fn from_transport(error: wire::Error) -> Error {
    match (error.denial(), error) {
        (Some(Denied(reason)), _) => Error::Denied(reason),
        (None, wire::Error::Refused { reason, .. }) => Error::Protocol(reason),
        (None, error) => {
            tracing::debug!(%error, "a call to a coordinator failed");
            Error::Unreachable
        }
    }
}

fn parse_moved(at: &str) -> Option<Error> {
    let (group, by) = at.split_once(' ')?;
    let group = LockGroup::new(group.parse().ok()?)?;
    Some(Error::Moved { group, by: MoveId(by.parse().ok()?) })
}

#[expect(clippy::needless_pass_by_value, reason = "passed to map_err")]
pub(crate) fn invalid_reply(invalid_reply: DecodeError) -> Error {
    Error::Protocol(invalid_reply.to_string())
}

/// A gRPC client for one shard on one coordinator.
pub struct Remote {
    world: World,
    channel: wire::Channel,
    client: LockServiceClient<wire::Channel>,
    shard: Shard,
}

impl Remote {
    /// Creates a client for the home shard at `address`. Connects on first use.
    #[must_use]
    pub fn new(world: &World, me: wire::Identity, address: &Address) -> Arc<Self> {
        let channel = wire::channel(world, me, address);
        let client = wire::limits!(LockServiceClient::new(channel.clone()));
        Arc::new(Self { world: world.clone(), channel, client, shard: Shard::HOME })
    }

    /// Returns a client for another shard on the same coordinator, sharing the connection.
    #[must_use]
    pub fn at(&self, shard: Shard) -> Arc<Self> {
        Arc::new(Self {
            world: self.world.clone(),
            channel: self.channel.clone(),
            client: self.client.clone(),
            shard,
        })
    }

    pub(crate) fn channel(&self) -> wire::Channel {
        self.channel.clone()
    }

    pub(crate) fn world(&self) -> &World {
        &self.world
    }

    /// Sends one request and waits for the reply until `deadline`.
    pub(crate) async fn unary<M, R, F>(
        &self,
        deadline: Time,
        message: M,
        make: impl FnOnce(Request<M>) -> F,
    ) -> Result<R, Error>
    where
        F: Future<Output = Result<Response<R>, Status>>,
    {
        let mut request = Request::new(message);
        request.set_timeout(deadline.since(self.world.clock.now()).min(MAX_RPC_TIMEOUT));
        match self.world.until(deadline, make(request)).await {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => Err(from_status(status)),
            Err(_) => Err(Error::Unreachable),
        }
    }

    fn shard_request(&self) -> proto::Question {
        proto::Question { shard: self.shard.0 }
    }

    fn session(&self, session: SessionId) -> proto::Session {
        proto::Session { session: session.0, shard: self.shard.0 }
    }

    async fn call<M, R, F>(
        &self,
        deadline: Time,
        message: M,
        make: impl FnOnce(LockServiceClient<wire::Channel>, Request<M>) -> F,
    ) -> Result<R, Error>
    where
        F: Future<Output = Result<Response<R>, Status>>,
    {
        let client = self.client.clone();
        self.unary(deadline, message, |request| make(client, request)).await
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods, reason = "the defaults are for outside implementations")]
impl Service for Remote {
    async fn open(&self, client: Client, replace: bool, deadline: Time) -> Result<Opened, Error> {
        let message = proto::Open { client: Some((&client).into()), replace };
        let call = |mut client: LockServiceClient<_>, request| async move {
            client.open_session(request).await
        };
        let opened = self.call(deadline, message, call).await?;
        Ok(Opened {
            session: decode_session_id(opened.session).map_err(invalid_reply)?,
            lease: std::time::Duration::from_millis(opened.lease_ms),
        })
    }

    async fn open_owned(
        &self,
        _: Client,
        _replace: bool,
        _: SessionOwner,
        _: Time,
    ) -> Result<Opened, Error> {
        Err(service::no_owned_sessions_error())
    }

    async fn request(
        &self,
        session: SessionId,
        seq: Seq,
        asks: &[LockOp],
        deadline: Time,
    ) -> Result<(), Error> {
        let asks = asks.iter().map(Into::into).collect();
        let message = proto::Batch { session: session.0, seq: seq.0, asks, shard: self.shard.0 };
        let call = |mut client: LockServiceClient<_>, request| async move {
            client.request(request).await
        };
        self.call(deadline, message, call).await.map(|proto::Done {}| ())
    }

    async fn listen(&self, session: SessionId, deadline: Time) -> Result<Events, Error> {
        let mut client = self.client.clone();
        let listen = client.listen(Request::new(self.session(session)));
        let stream = match self.world.until(deadline, listen).await {
            Ok(Ok(response)) => response.into_inner(),
            Ok(Err(status)) => return Err(from_status(status)),
            Err(_) => return Err(Error::Unreachable),
        };
        // An undecodable message ends the stream. The next stream starts with a snapshot.
        let read = |group: Result<proto::Events, Status>| {
            group.ok()?.events.into_iter().map(decode_event).collect::<Result<Vec<_>, _>>().ok()
        };
        Ok(stream.scan((), move |(), group| std::future::ready(read(group))).boxed())
    }

    async fn renew(
        &self,
        session: SessionId,
        renewal: Renewal,
        deadline: Time,
    ) -> Result<(), Error> {
        let Renewal { report, flushing } = renewal;
        let message = proto::Renewal { session: session.0, report, flushing };
        let call =
            |mut client: LockServiceClient<_>, request| async move { client.renew(request).await };
        self.call(deadline, message, call).await.map(|proto::Done {}| ())
    }

    async fn close(&self, session: SessionId, deadline: Time) -> Result<(), Error> {
        let message = self.session(session);
        let call = |mut client: LockServiceClient<_>, request| async move {
            client.close_session(request).await
        };
        self.call(deadline, message, call).await.map(|proto::Done {}| ())
    }

    async fn recovered(
        &self,
        dead: SessionId,
        by: SessionId,
        seen: Grant,
        deadline: Time,
    ) -> Result<(), Error> {
        let message = proto::Recovered { dead: dead.0, by: by.0, seen: seen.0 };
        let call = |mut client: LockServiceClient<_>, request| async move {
            client.tell_recovered(request).await
        };
        self.call(deadline, message, call).await.map(|proto::Done {}| ())
    }

    async fn sessions(&self, deadline: Time) -> Result<Vec<SessionRow>, Error> {
        let call = |mut client: LockServiceClient<_>, request| async move {
            client.list_sessions(request).await
        };
        let rows = self.call(deadline, self.shard_request(), call).await?;
        rows.rows
            .into_iter()
            .map(decode_session_row)
            .collect::<Result<_, _>>()
            .map_err(invalid_reply)
    }

    async fn locks(&self, deadline: Time) -> Result<LockRows, Error> {
        let call = |mut client: LockServiceClient<_>, request| async move {
            client.list_locks(request).await
        };
        let rows = self.call(deadline, self.shard_request(), call).await?;
        decode_lock_rows(rows).map_err(invalid_reply)
    }

    async fn relay(
        &self,
        session: SessionId,
        namespace: Namespace,
        deadline: Time,
    ) -> Result<Relay, Error> {
        self.open_relay(session, namespace, deadline).await
    }

    async fn retain(
        &self,
        session: SessionId,
        retention: std::time::Duration,
        deadline: Time,
    ) -> Result<(), Error> {
        let message = proto::Retain { session: session.0, retention_ms: millis(retention) };
        let call = |mut client: LockServiceClient<_>, request| async move {
            client.retain_session(request).await
        };
        self.call(deadline, message, call).await.map(|proto::Done {}| ())
    }

    async fn report_crash(
        &self,
        session: SessionId,
        nonce: u64,
        is_cache_gone: bool,
        deadline: Time,
    ) -> Result<(), Error> {
        let message = proto::Crash { session: session.0, nonce, is_cache_gone };
        let call = |mut client: LockServiceClient<_>, request| async move {
            client.report_crash(request).await
        };
        self.call(deadline, message, call).await.map(|proto::Done {}| ())
    }

    async fn expire_silent(
        &self,
        namespace: Namespace,
        only: Option<SessionId>,
        deadline: Time,
    ) -> Result<(), Error> {
        let session = only.map(|session| session.0);
        let message = proto::SilentSessions { session, namespace: namespace.0.into() };
        let call = |mut client: LockServiceClient<_>, request| async move {
            client.expire_silent(request).await
        };
        self.call(deadline, message, call).await.map(|proto::Done {}| ())
    }

    fn shard(&self, shard: Shard) -> Option<Arc<dyn Service>> {
        Some(self.at(shard))
    }

    async fn groups(&self, deadline: Time) -> Result<Assignment, Error> {
        let call = |mut client: LockServiceClient<_>, request| async move {
            client.list_groups(request).await
        };
        let assignment = self.call(deadline, self.shard_request(), call).await?;
        decode_assignment(assignment).map_err(invalid_reply)
    }

    async fn load(&self, deadline: Time) -> Result<Vec<LoadRow>, Error> {
        let call = |mut client: LockServiceClient<_>, request| async move {
            client.list_load(request).await
        };
        let loads = self.call(deadline, self.shard_request(), call).await?;
        decode_loads(loads).map_err(invalid_reply)
    }

    async fn transfer(&self, transfer: Transfer, deadline: Time) -> Result<Transferred, Error> {
        let call = |mut client: LockServiceClient<_>, request| async move {
            client.transfer_locks(request).await
        };
        let reply = self.call(deadline, encode_transfer(&transfer, self.shard), call).await?;
        decode_transferred(&reply).map_err(invalid_reply)
    }

    async fn estate(&self, dead: SessionId, deadline: Time) -> Result<LocksToRecover, Error> {
        let call = |mut client: LockServiceClient<_>, request| async move {
            client.tell_estate(request).await
        };
        let locks = self.call(deadline, self.session(dead), call).await?;
        decode_locks_to_recover(&locks).map_err(invalid_reply)
    }

    async fn direct(&self, command: GroupCommand, deadline: Time) -> Result<GroupReply, Error> {
        let message = proto::Directed { command: Some((&command).into()), shard: self.shard.0 };
        let call =
            |mut client: LockServiceClient<_>, request| async move { client.direct(request).await };
        let reply = self.call(deadline, message, call).await?;
        decode_group_reply(reply).map_err(invalid_reply)
    }

    async fn export(
        &self,
        group: LockGroup,
        by: MoveId,
        from: Name,
        deadline: Time,
    ) -> Result<GroupPart, Error> {
        let group = Some(encode_group_at(group, by));
        let message = proto::ExportGroup { group, from: from.0, shard: self.shard.0 };
        let call =
            |mut client: LockServiceClient<_>, request| async move { client.export(request).await };
        let part = self.call(deadline, message, call).await?;
        decode_part(part).map_err(invalid_reply)
    }

    async fn accuse(
        &self,
        session: SessionId,
        hopeless: bool,
        deadline: Time,
    ) -> Result<(), Error> {
        let message = proto::Accused { session: session.0, hopeless };
        let call =
            |mut client: LockServiceClient<_>, request| async move { client.accuse(request).await };
        self.call(deadline, message, call).await.map(|proto::Done {}| ())
    }
}

/// Exposes a [`Service`] over gRPC. Created by [`adapter`].
pub struct Adapter {
    world: World,
    service: Arc<dyn Service>,
    names: VolumeNames,
}

/// Wraps `service` for registration with the coordinator's [`wire::Server`].
#[must_use]
pub fn adapter(world: &World, service: Arc<dyn Service>) -> LockServiceServer<Adapter> {
    adapter_with_volumes(world, service, Arc::new(|_| None))
}

/// Like [`adapter`]. On a secured cluster, `names` lets nodes use the volumes of their grants.
#[must_use]
pub fn adapter_with_volumes(
    world: &World,
    service: Arc<dyn Service>,
    names: VolumeNames,
) -> LockServiceServer<Adapter> {
    wire::limits!(LockServiceServer::new(Adapter { world: world.clone(), service, names }))
}

impl Adapter {
    fn deadline(&self) -> Time {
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

#[expect(clippy::needless_pass_by_value, reason = "passed to map_err")]
pub(crate) fn invalid_request(invalid_reply: DecodeError) -> Status {
    to_status(&Error::Protocol(invalid_reply.to_string()))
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
        request: Request<proto::Question>,
    ) -> RpcResult<proto::SessionRows> {
        let rows = self.shard(request.into_inner().shard)?.sessions(self.deadline()).await;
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
