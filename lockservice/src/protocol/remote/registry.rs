//! The registry over gRPC: the client stub ([`Remote`]) and the server side ([`adapter`]).

use std::sync::Arc;

use async_trait::async_trait;
use futures_util::{StreamExt, stream::BoxStream};
use tonic::{Request, Response, Status};
use world::{Time, World, notes::note_change};

use super::cluster_records;
use crate::protocol::{
    access::{
        check_session,
        registry::{check_change, check_read, is_visible},
    },
    convert::{
        decode_session_id,
        registry::{
            decode_op_results, decode_ops, decode_queries, decode_query_results,
            decode_watch_batch, decode_watch_spec,
        },
    },
    error::Error,
    message::{
        Seq,
        registry::{Op, OpResults, Query, QueryResults, Revision, WatchSpec},
    },
    name::SessionId,
    proto::{
        self,
        registry_client::RegistryClient,
        registry_server::{Registry, RegistryServer},
    },
    remote::{MAX_RPC_TIMEOUT, Remote, from_status, invalid_reply, invalid_request, to_status},
    store::{Store, WatchBatches},
};

#[async_trait]
impl Store for Remote {
    async fn change(
        &self,
        session: SessionId,
        seq: Seq,
        ops: &[Op],
        deadline: Time,
    ) -> Result<OpResults, Error> {
        let ops = ops.iter().map(Into::into).collect();
        let message = proto::ChangeTree { session: session.0, seq: seq.0, ops };
        let mut client = self.registry();
        let call = |request| async move { client.change(request).await };
        decode_op_results(self.unary(deadline, message, call).await?).map_err(invalid_reply)
    }

    async fn read(
        &self,
        queries: &[Query],
        seen: Revision,
        deadline: Time,
    ) -> Result<QueryResults, Error> {
        let queries = queries.iter().map(Into::into).collect();
        let message = proto::ReadTree { questions: queries, seen: seen.0 };
        let mut client = self.registry();
        let call = |request| async move { client.read(request).await };
        decode_query_results(self.unary(deadline, message, call).await?).map_err(invalid_reply)
    }

    async fn sync(&self, deadline: Time) -> Result<Revision, Error> {
        let mut client = self.registry();
        let call = |request| async move { client.sync(request).await };
        let proto::TreeRevision { revision } =
            self.unary(deadline, proto::Question { shard: 0 }, call).await?;
        Ok(Revision(revision))
    }

    async fn watch(
        &self,
        watching: WatchSpec,
        seen: Revision,
        deadline: Time,
    ) -> Result<WatchBatches, Error> {
        let message = proto::WatchTree { seen: seen.0, ..(&watching).into() };
        let mut client = self.registry();
        let watch = client.watch(Request::new(message));
        let stream = match self.world().until(deadline, watch).await {
            Ok(Ok(response)) => response.into_inner(),
            Ok(Err(status)) => return Err(from_status(status)),
            Err(_) => return Err(Error::Unreachable),
        };
        // An undecodable message ends the stream. The next stream reports any missed changes.
        let read = |batch: Result<proto::TreeTidings, Status>| decode_watch_batch(batch.ok()?).ok();
        Ok(stream.scan((), move |(), batch| std::future::ready(read(batch))).boxed())
    }
}

impl Remote {
    fn registry(&self) -> RegistryClient<wire::Channel> {
        wire::limits!(RegistryClient::new(self.channel()))
    }
}

/// Exposes a [`Store`] over gRPC. Created by [`adapter`].
pub struct Adapter {
    world: World,
    store: Arc<dyn Store>,
}

/// Wraps `store` for registration with the coordinator's [`wire::Server`].
#[must_use]
pub fn adapter(world: &World, store: Arc<dyn Store>) -> RegistryServer<Adapter> {
    wire::limits!(RegistryServer::new(Adapter { world: world.clone(), store }))
}

impl Adapter {
    fn deadline(&self) -> Time {
        self.world.clock.now() + MAX_RPC_TIMEOUT
    }
}

type RpcResult<R> = Result<Response<R>, Status>;

#[async_trait]
impl Registry for Adapter {
    async fn change(&self, request: Request<proto::ChangeTree>) -> RpcResult<proto::TreeChanged> {
        check_session(&request, request.get_ref().session)?;
        let principal = wire::principal(&request);
        let change = request.into_inner();
        let session = decode_session_id(change.session).map_err(invalid_request)?;
        let ops = decode_ops(change.ops).map_err(invalid_request)?;
        if let Some(principal) = &principal {
            ops.iter().try_for_each(|op| check_change(principal, op))?;
        }
        let changed = self.store.change(session, Seq(change.seq), &ops, self.deadline()).await;
        let changed = changed.map_err(|error| to_status(&error))?;
        let applied = ops.iter().zip(&changed.results).filter(|(_, result)| result.is_ok());
        for (topic, text) in applied.filter_map(|(op, _)| cluster_records::describe(op)) {
            note_change(topic, principal.as_ref().map(|it| it.node), text);
        }
        Ok(Response::new((&changed).into()))
    }

    async fn read(&self, request: Request<proto::ReadTree>) -> RpcResult<proto::TreeAnswers> {
        let principal = wire::principal(&request);
        let read = request.into_inner();
        let queries = decode_queries(read.questions).map_err(invalid_request)?;
        if let Some(principal) = principal {
            queries.iter().try_for_each(|query| check_read(&principal, &query.path))?;
        }
        let answers = self.store.read(&queries, Revision(read.seen), self.deadline()).await;
        answers.map(|answers| Response::new(answers.into())).map_err(|e| to_status(&e))
    }

    async fn sync(&self, _: Request<proto::Question>) -> RpcResult<proto::TreeRevision> {
        let revision = self.store.sync(self.deadline()).await;
        let revision = revision.map_err(|error| to_status(&error))?.0;
        Ok(Response::new(proto::TreeRevision { revision }))
    }

    type WatchStream = BoxStream<'static, Result<proto::TreeTidings, Status>>;

    async fn watch(&self, request: Request<proto::WatchTree>) -> RpcResult<Self::WatchStream> {
        let principal = wire::principal(&request);
        let watch = request.into_inner();
        let seen = Revision(watch.seen);
        let watching = decode_watch_spec(watch).map_err(invalid_request)?;
        if let Some(principal) = &principal {
            check_read(principal, &watching.path)?;
        }
        let batch = self.store.watch(watching, seen, self.deadline()).await;
        let batch = batch.map_err(|error| to_status(&error))?;
        let visible = batch.map(move |mut batch| {
            if let Some(principal) = &principal {
                batch.changes.retain(|change| is_visible(principal, &change.path));
            }
            Ok((&batch).into())
        });
        Ok(Response::new(visible.boxed()))
    }
}
