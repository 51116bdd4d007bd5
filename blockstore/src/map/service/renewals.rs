//! Registers block servers, renews their leases and answers their polls, once their claims are checked.

use world::{
    Address, Time,
    notes::{Topic, note},
};

use super::{MapServer, disks, duplicates, reports, room::Target};
use crate::{
    ids::{Incarnation, ServerId},
    map::{api::MapError, machine::Command},
    protocol::link::{Answer, Call, Heartbeat, KnownVersions, LeaseGrant, MapUpdate, Registration},
};

impl MapServer {
    pub(super) async fn answer(&self, call: Call, deadline: Time) -> Result<Answer, MapError> {
        Ok(match call {
            Call::Register(new) => Answer::Registered(self.register(new, deadline).await?),
            Call::Heartbeat(heartbeat) => {
                Answer::Granted(self.heartbeat(heartbeat, deadline).await?)
            }
            Call::News(server, incarnation, known) => {
                Answer::News(self.news(server, incarnation, known, deadline).await?)
            }
        })
    }

    pub(crate) async fn register(
        &self,
        registration: Registration,
        deadline: Time,
    ) -> Result<Incarnation, MapError> {
        self.check_leader(deadline).await?;
        self.decide(|it, view| {
            it.processes.check_not_running(&mut it.leases, view, &registration)
        })?;
        self.map.read(|map| disks::check_new_directory(map, &self.journals, &registration))?;
        self.check_not_excluded(&registration, deadline).await?;
        self.check_not_in_maintenance(&registration, deadline).await?;
        let (server, space) = (registration.server, registration.space);
        // The server learns at its registration which groups to drop.
        self.keep_copies(deadline).await?;
        let address = registration.address.clone();
        let number = self.propose(&Command::Register(registration), deadline).await?;
        let incarnation = Incarnation(number);
        tracing::info!(%server, %address, incarnation = number, "block server joined");
        note(Topic::Server, format!("block server {server} ({address}) has joined its chains"));
        self.update_lease(server, incarnation, |lease| lease.space = Some(space))?;
        self.decide(|leader, view| {
            leader.waiting.remove(server);
            // The other servers of this host may now share their space with this one.
            let host_of = |id| view.map.servers.get(&id)?.address.as_ref().map(Address::host);
            leader
                .leases
                .request_reports(view, |id| id != server && host_of(id) == Some(address.host()));
        });
        Ok(incarnation)
    }

    pub(crate) async fn heartbeat(
        &self,
        heartbeat: Heartbeat,
        deadline: Time,
    ) -> Result<LeaseGrant, MapError> {
        let received = self.world.clock.now();
        self.check_leader(deadline).await?;
        self.map.log.barrier(deadline).await?;
        self.map.check(heartbeat.server, heartbeat.incarnation)?;
        let groups = self.map.read(|map| reports::unrecorded_resyncs(map, &heartbeat));
        if !groups.is_empty() {
            let (server, incarnation) = (heartbeat.server, heartbeat.incarnation);
            self.propose(&Command::Resynced { server, incarnation, groups }, deadline).await?;
        }
        let groups = self.map.read(|map| reports::unrecorded_joiners(map, &heartbeat.ready));
        if !groups.is_empty() {
            let (server, incarnation) = (heartbeat.server, heartbeat.incarnation);
            self.propose(&Command::Ready { server, incarnation, groups }, deadline).await?;
        }
        let now = self.world.clock.now();
        let until = now + self.config.lease;
        {
            let mut leader = self.leader.lock();
            leader.leases.backlog.record(heartbeat.server, heartbeat.owed, now);
            leader.space.note_report();
        }
        self.update_lease(heartbeat.server, heartbeat.incarnation, |lease| {
            lease.until = until;
            lease.known = heartbeat.known;
            lease.confirmed = lease.confirmed.max(heartbeat.confirmed);
            (lease.space, lease.report.received) = (Some(heartbeat.space), received);
            lease.dirty = heartbeat.dirty_bytes;
            lease.is_collecting = heartbeat.is_collecting;
            lease.stored = heartbeat.stored.or(lease.stored);
        })?;
        // Read the map after renewing the lease, so that the lease comes with every earlier fence.
        let news = self
            .map
            .with_index(|map, index| index.update_for(map, heartbeat.server, heartbeat.known));
        let rate = self.map.read(|map| map.settings.rates.repair).unwrap_or(self.config.rate);
        let margins = self.decide(|leader, view| {
            Target::new(&leader.leases, view, heartbeat.server).map(|target| target.margins())
        });
        Ok(LeaseGrant { lease: self.config.lease, news, rate, margins })
    }

    /// Answers [`Call::News`], without the check of a claim.
    ///
    /// # Errors
    /// Unless this is the leader, and the incarnation has a lease.
    pub async fn news(
        &self,
        server: ServerId,
        incarnation: Incarnation,
        known: KnownVersions,
        deadline: Time,
    ) -> Result<Option<MapUpdate>, MapError> {
        self.check_leader(deadline).await?;
        self.update_lease(server, incarnation, |lease| {
            (lease.known, lease.report.polls_until) = (known, deadline);
        })?;
        let poll = duplicates::OpenPoll { leader: &self.leader, server, deadline };
        let update = self.wait_for_update(server, incarnation, known, deadline).await;
        poll.finish();
        update
    }
}
