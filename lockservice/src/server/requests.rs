//! Serves the requests of clients: the server's implementation of [`Service`].

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use futures_util::StreamExt;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use wire::rights::SessionOwner;
use world::Time;

use super::{Server, SessionEnd, Stream, forfeiture::not_resumed, groups, monitoring};
use crate::{
    bug::Bug,
    protocol::{
        error::Error,
        forfeiture::{Forfeited, Resume},
        group::{LockGroup, MoveId, Shard},
        message::{
            Assignment, Client, Command, Event, GroupCommand, GroupPart, GroupReply, LoadRow,
            LockOp, LockRows, LocksToRecover, Opened, Renewal, Reply, Seq, SessionRow,
        },
        name::{Grant, Mode, Name, SessionId, Span},
        namespace::Namespace,
        relay::Relay,
        service::{Events, Reports, Service},
        transfer::{Transfer, Transferred},
    },
};

/// A client's stream is closed when this many event batches are unsent.
const MAX_STREAM_BACKLOG: usize = 1024;
/// The maximum size of the stats in a renewal, in bytes.
const MAX_REPORT_BYTES: usize = 64 << 10;
/// How long [`Service::list_sessions`] waits for fresh stats.
const STATS_TIMEOUT: Duration = Duration::from_millis(300);

impl Server {
    /// Commits a command that opens a session, and starts the lease.
    pub(super) async fn commit_open(
        &self,
        command: Command,
        deadline: Time,
    ) -> Result<Opened, Error> {
        match self.propose(command, deadline).await? {
            Reply::Opened(session) => {
                let until = self.world.clock.now() + self.config.lease;
                self.inner.lock().leases.begin(session, until);
                self.relays.lock().on_opened(session);
                monitoring::log_session(session, self.client_of(session), "client joined");
                Ok(Opened { session, lease: self.config.lease })
            }
            other => {
                Err(Error::Protocol(format!("unexpected reply to an open request: {other:?}")))
            }
        }
    }
}

impl Server {
    /// Asks every client to renew its lease now, and waits briefly for that.
    async fn refresh_reports(&self, deadline: Time) {
        let began = self.world.clock.now();
        let asked: Vec<SessionId> = {
            let inner = self.inner.lock();
            let ask = |stream: &Stream| stream.try_send(vec![Event::Report]).is_ok();
            inner.streams.iter().filter(|(_, stream)| ask(stream)).map(|(&s, _)| s).collect()
        };
        let fresh = async {
            loop {
                let renewed = self.renewed.notified();
                if self.inner.lock().leases.all_renewed(&asked, began) {
                    return;
                }
                renewed.await;
            }
        };
        // Sessions that do not renew in time are listed with their previous stats.
        let _ = self.world.until(deadline.min(began + STATS_TIMEOUT), fresh).await;
    }
}

#[async_trait]
impl Service for Server {
    async fn open(&self, client: Client, replace: bool, deadline: Time) -> Result<Opened, Error> {
        self.commit_open(Command::Open { client, replace }, deadline).await
    }

    async fn open_owned(
        &self,
        client: Client,
        replace: bool,
        owner: SessionOwner,
        deadline: Time,
    ) -> Result<Opened, Error> {
        self.open_for_node(client, replace, owner, deadline).await
    }

    async fn request(
        &self,
        session: SessionId,
        seq: Seq,
        asks: &[LockOp],
        deadline: Time,
    ) -> Result<(), Error> {
        self.count_requests(asks)?;
        let asks = self.admit(session, asks)?;
        self.expire_advisory_blockers(session, &asks, deadline).await?;
        self.revoke_early((session, seq), &asks);
        let command = Command::Batch { session, seq, asks };
        let started = self.world.clock.now();
        self.propose(command, deadline).await?;
        self.request_durations.record(self.world.clock.now().since(started));
        Ok(())
    }

    async fn listen(&self, session: SessionId, deadline: Time) -> Result<Events, Error> {
        if !Bug::ListenAtDeposed.is_enabled() {
            self.engine.barrier(deadline).await?;
        }
        let mut inner = self.inner.lock();
        if inner.term.is_none() || inner.term != self.engine.leading() {
            return Err(Error::NotLeader { leader: None });
        }
        self.flush_events(&mut inner);
        // Read both under one lock. If the session were announced in between, it would appear
        // expired.
        let (first, unannounced) =
            self.look(|table| match table.forfeiture(session).pending() {
                Some(_) => Err(not_resumed()),
                None => Ok((table.listen(session), table.is_unannounced(session))),
            })?;
        if first.contains(&Event::Ended) {
            return Err(if unannounced { Error::Unmet } else { Error::Expired });
        }
        let (sender, receiver) = mpsc::channel(MAX_STREAM_BACKLOG);
        if sender.try_send(first).is_err() {
            return Err(Error::Unreachable);
        }
        inner.streams.insert(session, sender);
        Ok(ReceiverStream::new(receiver).boxed())
    }

    async fn renew(
        &self,
        session: SessionId,
        renewal: Renewal,
        deadline: Time,
    ) -> Result<(), Error> {
        if renewal.report.len() > MAX_REPORT_BYTES {
            return Err(Error::Protocol(format!(
                "renewal stats are too large: {} bytes",
                renewal.report.len()
            )));
        }
        if !Bug::RenewalByDeposed.is_enabled() {
            self.engine.barrier(deadline).await?;
        }
        let mut inner = self.inner.lock();
        if inner.term.is_none() || inner.term != self.engine.leading() {
            return Err(Error::NotLeader { leader: None });
        }
        if self.is_revoked(session) || !self.look(|table| table.is_live(session)) {
            return Err(Error::Expired);
        }
        if self.look(|table| table.forfeiture(session).must_resume()) {
            return Err(not_resumed());
        }
        let now = self.world.clock.now();
        if !inner.leases.renew(session, now, self.config.lease, renewal) {
            return Err(Error::Expired);
        }
        drop(inner);
        self.relays.lock().on_renewed(session);
        self.renewed.notify_waiters();
        Ok(())
    }

    async fn close(&self, session: SessionId, deadline: Time) -> Result<(), Error> {
        let client = self.client_of(session);
        self.report_end(client.as_ref(), SessionEnd::Closed);
        if self.propose(Command::Close(session), deadline).await? == Reply::Refused {
            return Err(Error::Recovering);
        }
        self.relays.lock().remove(session);
        monitoring::log_session(session, client, "client left");
        Ok(())
    }

    async fn recovered(
        &self,
        dead: SessionId,
        by: SessionId,
        seen: Grant,
        deadline: Time,
    ) -> Result<(), Error> {
        let client = self.client_of(dead);
        self.wait_for_relayed_replies(dead).await?;
        self.report_end(client.as_ref(), SessionEnd::Recovered);
        if self.propose(Command::Recovered { dead, by, seen }, deadline).await? == Reply::Refused {
            return Err(Error::Protocol(format!("{by:?} is not the recoverer of {dead:?}")));
        }
        self.relays.lock().remove(dead);
        monitoring::log_session(dead, client, "dead client was recovered; its locks are free");
        Ok(())
    }

    async fn list_sessions(
        &self,
        reports: Reports,
        deadline: Time,
    ) -> Result<Vec<SessionRow>, Error> {
        self.engine.barrier(deadline).await?;
        if reports == Reports::Fresh {
            self.refresh_reports(deadline).await;
        }
        let mut rows = self.look(|table| table.list_sessions());
        if let Reports::Of(sessions) = &reports {
            rows.retain(|row| sessions.contains(&row.session));
        }
        self.inner.lock().leases.fill_rows_with(&mut rows, &reports, self.world.clock.now());
        Ok(rows)
    }

    async fn locks(&self, deadline: Time) -> Result<LockRows, Error> {
        self.engine.barrier(deadline).await?;
        let inner = self.inner.lock();
        let now = self.world.clock.now();
        let waited = |place| inner.marks.waited(place, now);
        let held = |grant| inner.marks.held(grant, now);
        Ok(self.look(|table| table.list_locks(&waited, &held)))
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
        self.resume_session(resume, deadline).await
    }

    async fn retain(
        &self,
        session: SessionId,
        retention: Duration,
        deadline: Time,
    ) -> Result<(), Error> {
        self.set_retention(session, retention, deadline).await
    }

    async fn report_crash(
        &self,
        session: SessionId,
        nonce: u64,
        is_cache_gone: bool,
        deadline: Time,
    ) -> Result<(), Error> {
        self.end_crashed_session(session, nonce, is_cache_gone, deadline).await
    }

    async fn find_silent_blockers(
        &self,
        session: SessionId,
        spans: &[Span],
        mode: Mode,
        _: Time,
    ) -> Result<Vec<bool>, Error> {
        self.silent_blockers(session, spans, mode)
    }

    async fn expire_silent(
        &self,
        namespace: Namespace,
        only: Option<SessionId>,
        deadline: Time,
    ) -> Result<(), Error> {
        self.expire_silent_in(namespace, only, deadline).await
    }

    async fn transfer(&self, transfer: Transfer, deadline: Time) -> Result<Transferred, Error> {
        self.commit_transfer(&transfer, deadline).await
    }

    fn shard(&self, shard: Shard) -> Option<Arc<dyn Service>> {
        let sibling = self.siblings.get()?.get(shard.0 as usize)?.upgrade()?;
        Some(sibling)
    }

    async fn groups(&self, deadline: Time) -> Result<Assignment, Error> {
        self.engine.barrier(deadline).await?;
        Ok(self.look(|table| table.assignment()))
    }

    async fn load(&self, deadline: Time) -> Result<Vec<LoadRow>, Error> {
        self.engine.barrier(deadline).await?;
        Ok(self.loads())
    }

    async fn estate(&self, dead: SessionId, deadline: Time) -> Result<LocksToRecover, Error> {
        self.engine.barrier(deadline).await?;
        self.look(|table| table.locks_to_recover(dead)).ok_or(Error::Unmet)
    }

    async fn direct(&self, command: GroupCommand, deadline: Time) -> Result<GroupReply, Error> {
        match self.propose(Command::Group(command), deadline).await? {
            Reply::Group(reply) => Ok(reply),
            other => {
                Err(Error::Protocol(format!("unexpected reply to a lock group command: {other:?}")))
            }
        }
    }

    async fn export(
        &self,
        group: LockGroup,
        by: MoveId,
        from: Name,
        deadline: Time,
    ) -> Result<GroupPart, Error> {
        self.engine.barrier(deadline).await?;
        let part = self.look(|table| table.export(group, by, from, groups::MAX_PAGE_PIECES));
        part.ok_or_else(|| Error::Protocol(format!("{group:?} is not frozen for {by:?} here")))
    }

    async fn accuse(&self, session: SessionId, hopeless: bool, _: Time) -> Result<(), Error> {
        let mut inner = self.inner.lock();
        if inner.term.is_none() || inner.term != self.engine.leading() {
            return Err(Error::NotLeader { leader: None });
        }
        let now = self.world.clock.now();
        if self.shares_outage_with_waiters(&inner, session, now) {
            return Ok(());
        }
        if hopeless
            || inner.leases.reports_no_revocation(session, now - self.config.lease / 2)
            || inner.leases.silent_for(session, now).is_some()
        {
            inner.leases.stop_renewing(session, now);
        }
        Ok(())
    }
}
