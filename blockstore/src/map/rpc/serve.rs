//! The server side: decodes each request, passes it to the [`MapService`], and encodes the reply.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use tonic::{Request, Response, Status};
use world::{Time, World, notes::note_change};

use super::{
    access::{self, RecoveringNode},
    changes, checked, notice,
};
use crate::{
    disk::{Fence, SpaceRequest},
    ids::{Incarnation, ServerId, Volume},
    map::{
        api::{MapError, MapRequest, MapService, ViewUpdate},
        codec::{self, Malformed, empty_disk, follow, machines, settings},
    },
    pb::{
        self,
        answer::What as ReplyBody,
        ask::What as RequestBody,
        map_server::{Map as Rpc, MapServer as Server},
    },
    snapshot::shared_bounds,
};

/// Limit on the wait that a caller may request.
const MAX_WAIT: Duration = Duration::from_secs(60);

/// Serves a [`MapService`] to other processes.
pub struct MapRpc {
    world: World,
    service: Arc<dyn MapService>,
    recovering_node: RecoveringNode,
}

impl MapRpc {
    /// The tonic service, for a [`wire::Server`]. Over TLS, only operators may fence a session, and the
    /// node that recovers it.
    #[must_use]
    pub fn serve(
        world: &World,
        service: Arc<dyn MapService>,
        recovering_node: RecoveringNode,
    ) -> Server<Self> {
        wire::limits!(Server::new(Self { world: world.clone(), service, recovering_node }))
    }

    async fn journal_loss(&self, ask: pb::LossAsk, deadline: Time) -> Result<ReplyBody, Failed> {
        let request = codec::loss::from_request(ask)?;
        Ok(ReplyBody::LossAccepted(self.service.journal_loss(request, deadline).await?))
    }

    async fn chart(&self, ask: pb::ChartAsk, deadline: Time) -> Result<Option<ReplyBody>, Failed> {
        let update = match ask.accepts_changes {
            true => self.service.view_update(ask.newer_than, deadline).await?,
            false => self.service.chart(ask.newer_than, deadline).await?.map(ViewUpdate::Whole),
        };
        Ok(update.map(|update| match update {
            ViewUpdate::Whole(view) => ReplyBody::Chart(codec::view(&view)),
            ViewUpdate::Changes(view) => ReplyBody::Changes(codec::view(&view)),
        }))
    }

    async fn servers(&self, deadline: Time) -> Result<ReplyBody, Failed> {
        let servers = self.service.servers(deadline).await?;
        let servers = servers.iter().map(codec::server_info).collect();
        Ok(ReplyBody::Servers(pb::Servers { servers }))
    }

    async fn checked(&self, ask: pb::CheckedAsk, deadline: Time) -> Result<ReplyBody, Failed> {
        let (claim, call) = checked::from_ask(ask)?;
        Ok(ReplyBody::Checked(checked::answer(self.service.checked(claim, call, deadline).await?)))
    }

    fn deadline_of(&self, ask: &pb::Ask) -> Time {
        self.world.clock.now() + Duration::from_nanos(ask.wait).min(MAX_WAIT)
    }

    async fn execute(&self, ask: pb::Ask) -> Result<Option<ReplyBody>, Failed> {
        let deadline = self.deadline_of(&ask);
        let map = &self.service;
        let body = ask.what.ok_or_else(|| Malformed("empty request".to_owned()))?;
        Ok(match body {
            RequestBody::Confirm(x) => {
                let (server, incarnation) = (ServerId(x.server), Incarnation(x.incarnation));
                map.confirm(server, incarnation, x.fences, deadline).await?;
                None
            }
            RequestBody::Notice(x) => {
                let (sender, notice) = notice::from_ask(x)?;
                Some(notice::answer(map.notify(sender, notice, deadline).await?))
            }
            RequestBody::Chart(x) => self.chart(x, deadline).await?,
            RequestBody::Fence(id) => {
                map.fence(Fence(id), deadline).await?;
                Some(ReplyBody::Flushed(true))
            }
            RequestBody::Reserve(x) => {
                let pb::SpaceAsk { session, spent, holds, least, most } = x;
                let ask = SpaceRequest { spent, holds, least, most };
                Some(ReplyBody::Reserved(map.reserve(Fence(session), ask, deadline).await?))
            }
            RequestBody::Change(x) => {
                map.change(codec::from_change(x)?, deadline).await.map(|()| None)?
            }
            RequestBody::Servers(_) => Some(self.servers(deadline).await?),
            RequestBody::Checked(x) => Some(self.checked(x, deadline).await?),
            RequestBody::Status(_) => {
                Some(ReplyBody::Status(codec::identity::status(map.status(deadline).await?)))
            }
            RequestBody::MarkFormatted(_) => map.mark_formatted(deadline).await.map(|()| None)?,
            RequestBody::Catalog(_) => {
                Some(ReplyBody::Catalog(map.catalog(deadline).await?.to_message()))
            }
            RequestBody::CheckDisk(x) => {
                let verdict = map.check_disk(empty_disk::from_report(&x)?, deadline).await?;
                Some(ReplyBody::DiskVerdict(empty_disk::verdict(verdict)))
            }
            RequestBody::ReplaceDisk(id) => {
                map.replace_disk(ServerId(id), deadline).await.map(|()| None)?
            }
            RequestBody::Configure(x) => {
                map.configure(settings::from_setting(x)?, deadline).await.map(|()| None)?
            }
            RequestBody::ReportUsage(x) => {
                let sender = (ServerId(x.server), Incarnation(x.incarnation));
                let rates = map.report_usage(sender, x.stored_bytes, deadline).await?;
                Some(ReplyBody::Rates(settings::rates(rates)))
            }
            RequestBody::ReportMachine(x) => {
                let status = map.report_machine(machines::from_report(&x)?, deadline).await?;
                Some(ReplyBody::MachineStatus(machines::status(&status)))
            }
            RequestBody::CheckAdoption(x) => {
                let (server, directory) = machines::from_adoption(x);
                map.check_adoption(server, directory, deadline).await.map(|()| None)?
            }
            RequestBody::Loss(x) => Some(self.journal_loss(x, deadline).await?),
            RequestBody::Follow(pb::FollowAsk { volume, interval_nanos, max_age_nanos: None }) => {
                let interval = Duration::from_nanos(interval_nanos);
                Some(follow::publication(map.follow(Volume(volume), interval, deadline).await?))
            }
            RequestBody::Replicas(x) => {
                let report = x.report.map(follow::from_report);
                Some(follow::activity(map.replicas(Volume(x.volume), report, deadline).await?))
            }
            RequestBody::Snapshot(x) => {
                let (volume, command) = codec::from_snapshot_command(x)?;
                let catalog = map.snapshot(volume, command, deadline).await?;
                Some(ReplyBody::Catalog(catalog.to_message()))
            }
            other => map.call(MapRequest(other), deadline).await?.0,
        })
    }
}

/// An error to return to the caller.
struct Failed(MapError);

impl From<MapError> for Failed {
    fn from(error: MapError) -> Self {
        Self(error)
    }
}

impl From<Malformed> for Failed {
    fn from(error: Malformed) -> Self {
        Self(MapError::Refused(error.to_string()))
    }
}

#[async_trait]
impl Rpc for MapRpc {
    async fn call(&self, request: Request<pb::Ask>) -> Result<Response<pb::Answer>, Status> {
        if let Some(principal) = wire::principal(&request) {
            access::check(
                &self.world,
                &principal,
                request.get_ref(),
                &*self.service,
                &self.recovering_node,
            )
            .await?;
        }
        let by = wire::principal(&request).map(|principal| principal.node);
        let ask = request.into_inner();
        let change = match &ask.what {
            Some(what) => changes::describe(what, &*self.service, self.deadline_of(&ask)).await,
            None => None,
        };
        let mut body = match self.execute(ask).await {
            Ok(body) => {
                change.into_iter().for_each(|(topic, text)| note_change(topic, by, text));
                body
            }
            Err(Failed(error)) => Some(ReplyBody::Failure(codec::failure(&error))),
        };
        if let Some(
            ReplyBody::Catalog(catalog)
            | ReplyBody::Checked(pb::CheckedAnswer { catalog: Some(catalog), .. }),
        ) = &mut body
        {
            shared_bounds::compress(catalog);
        }
        // Release 0.6.0 takes a coordinator without these marks for an older one.
        let marks = wire::VERSIONS.oldest < wire::Version(10);
        Ok(Response::new(pb::Answer { what: body, checks_claims: marks, checks_disks: marks }))
    }
}
