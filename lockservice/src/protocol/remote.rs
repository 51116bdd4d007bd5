//! The lock service over gRPC: the client stub ([`Remote`]). The server side ([`adapter`]) is in
//! `server`.

mod cluster_records;
pub(crate) mod registry;
mod relay;
mod server;
mod status;

use std::sync::Arc;

use async_trait::async_trait;
use futures_util::StreamExt;
use tonic::{Request, Response, Status};
use wire::rights::SessionOwner;
use world::{Address, Time, World};

pub use self::server::{Adapter, adapter};
pub(crate) use self::status::{from_status, invalid_reply, invalid_request, to_status};
use crate::protocol::{
    convert::{
        decode_event, decode_lock_rows, decode_session_id, decode_session_row, encode_mode,
        groups::{
            decode_assignment, decode_group_reply, decode_loads, decode_locks_to_recover,
            decode_part, encode_group_at,
        },
        millis,
        transfer::{decode_transferred, encode_transfer},
    },
    error::Error,
    forfeiture::{Forfeited, Resume},
    group::{LockGroup, MoveId, Shard},
    message::{
        Assignment, Client, GroupCommand, GroupPart, GroupReply, LoadRow, LockOp, LockRows,
        LocksToRecover, Opened, Renewal, Seq, SessionRow,
    },
    name::{Grant, Mode, Name, SessionId, Span},
    namespace::Namespace,
    proto::{self, lock_service_client::LockServiceClient},
    relay::Relay,
    service::{self, Events, Reports, Service},
    transfer::{Transfer, Transferred},
};

/// The maximum duration of one RPC.
pub(crate) const MAX_RPC_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(30);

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

    async fn list_sessions(
        &self,
        reports: Reports,
        deadline: Time,
    ) -> Result<Vec<SessionRow>, Error> {
        let question = proto::SessionsQuestion {
            shard: self.shard.0,
            omits_reports: reports == Reports::Omitted,
            only: match reports {
                Reports::Of(sessions) => sessions.iter().map(|session| session.0).collect(),
                Reports::Omitted | Reports::Fresh => Vec::new(),
            },
        };
        let call = |mut client: LockServiceClient<_>, request| async move {
            client.list_sessions(request).await
        };
        let rows = self.call(deadline, question, call).await?;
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

    async fn resume(&self, resume: Resume, deadline: Time) -> Result<Forfeited, Error> {
        let call = |mut client: LockServiceClient<_>, request| async move {
            client.resume_session(request).await
        };
        let reply = self.call(deadline, resume.encode(), call).await?;
        Forfeited::decode(reply).map_err(|error| Error::Protocol(error.to_string()))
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

    async fn find_silent_blockers(
        &self,
        session: SessionId,
        spans: &[Span],
        mode: Mode,
        deadline: Time,
    ) -> Result<Vec<bool>, Error> {
        let spans = spans.iter().map(|span| (*span).into()).collect();
        let message =
            proto::WantedSpans { session: session.0, spans, mode: encode_mode(Some(mode)) };
        let call = |mut client: LockServiceClient<_>, request| async move {
            client.find_silent_blockers(request).await
        };
        self.call(deadline, message, call).await.map(|reply: proto::BlockedSpans| reply.is_blocked)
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
