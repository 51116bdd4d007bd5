//! Answers the calls of [`MapService`], mostly by passing each to the module that owns its subject.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use world::Time;

use super::{
    MapServer, handover, machines,
    peer_reports::{PeerReport, Symptom},
    room::Target,
};
use crate::{
    disk::{Fence, SpaceRequest},
    ids::{Incarnation, ServerId, Volume},
    map::{
        api::{
            Change, MapError, MapReply, MapRequest, MapService, MapView, Publication, ServerInfo,
            ViewUpdate,
        },
        codec::follow,
        machine::{Command, Map},
        replicas::{ReplicaActivity, ReplicaReport},
    },
    pb,
    protocol::{
        empty_disk::{DiskReport, DiskVerdict},
        identity::{Claim, MapStatus},
        journal_loss::LossRequest,
        link::{Call, Checked, Notice, Verdict},
        machines::{MachineReport, MachineStatus},
        settings::{Rates, Setting},
    },
    snapshot::{self, Catalog},
};

#[async_trait]
impl MapService for MapServer {
    async fn confirm(
        &self,
        server: ServerId,
        incarnation: Incarnation,
        fences: u64,
        deadline: Time,
    ) -> Result<(), MapError> {
        self.check_leader(deadline).await?;
        self.update_lease(server, incarnation, |lease| {
            lease.confirmed = lease.confirmed.max(fences);
        })
    }

    async fn chart(&self, newer_than: u64, deadline: Time) -> Result<Option<MapView>, MapError> {
        let is_newer = self.wait_for_version(newer_than, deadline).await?;
        Ok(is_newer.then(|| self.map.read(Map::view)))
    }

    async fn view_update(
        &self,
        known: u64,
        deadline: Time,
    ) -> Result<Option<ViewUpdate>, MapError> {
        let is_newer = self.wait_for_version(known, deadline).await?;
        let changes = || self.map.with_index(|map, index| index.changes_since(map, known));
        Ok(is_newer.then(|| ViewUpdate::Changes(changes())))
    }

    async fn fence(&self, session: Fence, deadline: Time) -> Result<(), MapError> {
        self.run_fence(session, deadline).await
    }

    async fn notify(
        &self,
        sender: (ServerId, Incarnation),
        notice: Notice,
        deadline: Time,
    ) -> Result<Verdict, MapError> {
        self.check_leader(deadline).await?;
        let blame = |suspect, symptom| {
            let report = PeerReport { suspect, reporter: sender.0, symptom };
            self.decide_for(sender, |it, view| {
                it.exclusions.note_peer_report(&mut it.leases, view, report)
            })
        };
        match notice {
            Notice::Stopping => self.decide_for(sender, |it, view| {
                handover::note_stop(&mut it.leases, view, sender, false)
            }),
            Notice::Stopped => self.remove_stopped(sender, deadline).await,
            Notice::SlowPeer(peer) => blame(peer, Symptom::Slow),
            Notice::StalledPeer(peer) => blame(peer, Symptom::Stalled),
            Notice::UnreachablePeer(peer) => blame(peer, Symptom::Unreachable),
            Notice::DiskFilled => self.decide_for(sender, |it, view| {
                it.exclusions.note_filled_disk(&mut it.leases, view, sender)
            }),
            Notice::Fenced(session) => {
                self.decide_for(sender, |it, _| it.fences.confirm(sender, session))?;
                self.reports_changed.send_modify(|count| *count += 1);
                Ok(Verdict::Accepted)
            }
            Notice::AbandonedJournal(session) => Ok(self.judge_abandoned_journal(session)),
        }
    }

    async fn change(&self, change: Change, deadline: Time) -> Result<(), MapError> {
        self.apply_change(change, deadline).await
    }

    async fn reserve(
        &self,
        session: Fence,
        request: SpaceRequest,
        deadline: Time,
    ) -> Result<u64, MapError> {
        self.reserve_space(session, request, deadline).await
    }

    async fn servers(&self, deadline: Time) -> Result<Vec<ServerInfo>, MapError> {
        self.init_leader(deadline).await?;
        Ok(self.decide(|it, view| {
            let info = |id: &ServerId| {
                let info = it.leases.info(view, *id)?;
                let pause = Target::new(&it.leases, view, *id).and_then(|target| target.pause());
                Some(ServerInfo { pace: if pause.is_some() { 0 } else { info.pace }, ..info })
            };
            view.map.servers.keys().filter_map(info).collect()
        }))
    }

    async fn checked(&self, claim: Claim, call: Call, deadline: Time) -> Result<Checked, MapError> {
        self.admit(&claim, call, deadline).await
    }

    async fn status(&self, deadline: Time) -> Result<MapStatus, MapError> {
        self.report(deadline).await
    }

    async fn check_disk(&self, new: DiskReport, deadline: Time) -> Result<DiskVerdict, MapError> {
        self.judge_disk(new, deadline).await
    }

    async fn replace_disk(&self, server: ServerId, deadline: Time) -> Result<(), MapError> {
        self.record_consent(server, deadline).await
    }

    async fn configure(&self, setting: Setting, deadline: Time) -> Result<(), MapError> {
        self.apply_setting(setting, deadline).await
    }

    async fn report_usage(
        &self,
        sender: (ServerId, Incarnation),
        stored: u64,
        deadline: Time,
    ) -> Result<Rates, MapError> {
        self.check_leader(deadline).await?;
        self.decide_for(sender, |it, view| it.leases.of(view, sender).stored = Some(stored))?;
        Ok(self.map.read(|map| map.settings.rates))
    }

    async fn report_machine(
        &self,
        report: MachineReport,
        deadline: Time,
    ) -> Result<MachineStatus, MapError> {
        self.init_leader(deadline).await?;
        let status = self.map.read(|map| machines::status(map, &report));
        self.leader.lock().processes.machines.record(report, self.world.clock.now());
        Ok(status)
    }

    async fn check_adoption(
        &self,
        server: ServerId,
        directory: u128,
        deadline: Time,
    ) -> Result<(), MapError> {
        self.judge_adoption(server, directory, deadline).await
    }

    async fn journal_loss(&self, request: LossRequest, deadline: Time) -> Result<bool, MapError> {
        self.handle_loss(request, deadline).await
    }

    fn local_catalog(&self) -> Arc<Catalog> {
        self.map.read(|map| Arc::clone(&map.catalog))
    }

    async fn catalog(&self, deadline: Time) -> Result<Arc<Catalog>, MapError> {
        self.read_catalog(deadline).await
    }

    async fn replicas(
        &self,
        volume: Volume,
        report: Option<ReplicaReport>,
        deadline: Time,
    ) -> Result<ReplicaActivity, MapError> {
        self.serve_replicas(volume, report, deadline).await
    }

    async fn follow(
        &self,
        volume: Volume,
        interval: Duration,
        deadline: Time,
    ) -> Result<Publication, MapError> {
        self.serve_follower(volume, interval, deadline).await
    }

    async fn call(&self, request: MapRequest, deadline: Time) -> Result<MapReply, MapError> {
        let reply = match request.0 {
            pb::ask::What::Follow(pb::FollowAsk { volume, max_age_nanos: Some(nanos), .. }) => {
                let max_age = Duration::from_nanos(nanos);
                follow::publication(self.serve_reader(Volume(volume), max_age, deadline).await?)
            }
            _ => {
                return Err(MapError::Refused(
                    "the coordinator does not know this request: upgrade it".to_owned(),
                ));
            }
        };
        Ok(MapReply(Some(reply)))
    }

    async fn snapshot(
        &self,
        volume: Volume,
        command: snapshot::Command,
        deadline: Time,
    ) -> Result<Arc<Catalog>, MapError> {
        self.change_catalog(volume, command, deadline).await
    }

    async fn mark_formatted(&self, deadline: Time) -> Result<(), MapError> {
        self.check_leader_or_refuse(deadline).await?;
        if self.map.read(Map::is_formatted) {
            return Ok(());
        }
        self.propose(&Command::MarkFormatted, deadline).await.map(drop)
    }
}
