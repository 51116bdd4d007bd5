//! The lock that gives a raw volume one writer.
//!
//! The lock service releases the lock of a dead writer only after another client has fenced it.
//! The writer's own session recovers nobody, because a snapshot or a deletion under this lock would
//! then count it as a user of the volume. A temporary session does that while the lock is awaited.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use client::{
    Connector, VolumeRef,
    config::Client,
    failure::{Failure, Kind, OrFail as _, Outcome},
    remote::Remote,
};
use lockservice::{
    Clerk, Holder, Locks as _, Mode, Pin, Purpose, SessionId, Span, message::SessionRow,
};
use runtime::session::ClientIdentity;
use tokio::sync::Notify;
use world::{Time, World};

pub use client::LOCK_RAW_WRITER;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A session that holds the writer lock of a volume.
#[non_exhaustive]
pub struct WriterLock {
    /// The session, whose ID is the writer's fence.
    pub clerk: Arc<Clerk>,
    lease: Arc<LeaseWatch>,
    pin: Pin,
}

#[derive(Default)]
struct LeaseWatch(Notify);

#[async_trait]
#[deny(clippy::missing_trait_methods, reason = "the defaults are for outside implementations")]
impl Holder for LeaseWatch {
    /// The pin keeps the lock until all writes are flushed.
    async fn revoke(&self, _: Span, _: Option<Mode>) {}

    fn expired(&self) {
        self.0.notify_one();
    }

    async fn forfeit(&self, _: Span) -> bool {
        false
    }

    fn uses_relay(&self) -> bool {
        false
    }

    async fn answer(&self, _from: SessionId, _request: Bytes) -> Option<Bytes> {
        None
    }
}

impl WriterLock {
    /// Takes the lock, unless its holder is alive.
    pub async fn acquire(
        world: &World,
        client: &Client,
        connector: &Connector,
        timeout: Duration,
    ) -> Outcome<Self> {
        let services = &Remote::new(world, client, wire::Role::Tool, 0)?.access(world).services;
        let volume = connector.volume();
        let mut session = ClientIdentity::tool(Purpose::RawWriter.owner()).session();
        session.owner = volume.owner(&session.owner);
        let clerk =
            services.open_session_until(world, session, world.clock.now() + timeout).await?;
        let lease = Arc::new(LeaseWatch::default());
        clerk.attach(Arc::clone(&lease) as _, None);
        let deadline = world.clock.now() + clerk.lease() + timeout;
        let contest = Contest { world, services, clerk: &clerk, volume, deadline };
        let acquire = async {
            if let Some(pin) = contest.wait_while_leased().await? {
                return Ok(pin);
            }
            let recoverer = connector.snapshot_session().await?;
            let pin = contest.wait_for_recovery().await;
            recoverer.close().await;
            pin
        };
        match acquire.await {
            Ok(pin) => Ok(Self { clerk, lease, pin }),
            Err(failure) => {
                let _ = world.until(world.clock.now() + timeout, clerk.close()).await;
                Err(failure)
            }
        }
    }

    /// Runs `work`. For a raw volume, holds the lock meanwhile.
    pub(crate) async fn excluding_writer<T>(
        world: &World,
        client: &Client,
        connector: &Connector,
        timeout: Duration,
        work: impl Future<Output = Outcome<T>>,
    ) -> Outcome<T> {
        if connector.volume().size.is_none() {
            return work.await;
        }
        let lock = Self::acquire(world, client, connector, timeout).await?;
        let result = tokio::select! {
            biased;
            () = lock.expired() => Err(Failure::new(Kind::Failed, "the lease was lost; try again")),
            result = work => result,
        };
        lock.release(world, timeout).await;
        result
    }

    /// Waits until the session has ended.
    pub async fn expired(&self) {
        self.lease.0.notified().await;
    }

    /// Releases the lock. All writes must be flushed.
    pub async fn release(self, world: &World, timeout: Duration) {
        drop(self.pin);
        // If closing fails, the session expires with its lease.
        let _ = world.until(world.clock.now() + timeout, self.clerk.close()).await;
    }
}

/// An attempt to get the lock.
struct Contest<'a> {
    world: &'a World,
    services: &'a client::Cluster,
    clerk: &'a Clerk,
    volume: &'a VolumeRef,
    deadline: Time,
}

impl Contest<'_> {
    /// Watches the holder's lease. A renewal shows that the holder is alive, and is an error.
    /// Returns `None` if the holder is dead and has to be fenced.
    async fn wait_while_leased(&self) -> Outcome<Option<Pin>> {
        // The latest time at which the lease ends, unless it is renewed.
        let (mut latest_end, mut is_logged) = (None, false);
        loop {
            if let Some(pin) = self.try_acquire().await? {
                return Ok(Some(pin));
            }
            let asked = self.world.clock.now();
            match (self.holder().await?, latest_end) {
                (Some(row), _) if !row.live => return Ok(None),
                (Some(row), _) if row.is_silent() => self.expire(row.session).await,
                (Some(row), None) => {
                    latest_end = Some(self.world.clock.now() + row.lease_left + POLL_INTERVAL / 2);
                }
                (Some(row), Some(end)) if asked + row.lease_left > end => {
                    return Err(self.refusal(&row));
                }
                (Some(row), _) if !is_logged => {
                    tracing::info!(writer = row.client.owner, "waiting for the writer's lease");
                    is_logged = true;
                }
                _ => {}
            }
            self.pause().await?;
        }
    }

    /// Ends the session of a holder that has stopped renewing its lease.
    async fn expire(&self, holder: SessionId) {
        let (locks, namespace) = (&self.services.locks, self.volume.namespace);
        if let Err(error) = locks.expire_silent(namespace, Some(holder), self.deadline).await {
            tracing::debug!(%error, "cannot expire the silent writer; will retry");
        }
    }

    async fn wait_for_recovery(&self) -> Outcome<Pin> {
        loop {
            if let Some(pin) = self.try_acquire().await? {
                return Ok(pin);
            }
            if let Some(row) = self.holder().await?.filter(|row| row.live) {
                return Err(self.refusal(&row));
            }
            self.pause().await?;
        }
    }

    /// Never waits, because a waiting request would revoke the lock of a running writer.
    async fn try_acquire(&self) -> Outcome<Option<Pin>> {
        let lock = Span::one(LOCK_RAW_WRITER);
        match self.clerk.try_acquire(lock, Mode::Exclusive).await {
            Err(lockservice::Error::Denied(reason)) => Err(Failure::new(
                Kind::Failed,
                format!("{reason}: this node may export only with --read-only"),
            )),
            result => result.or_fail(Kind::Unreachable, || "cannot lock the volume".into()),
        }
    }

    /// The session of a writer of the volume that holds a lock.
    async fn holder(&self) -> Outcome<Option<SessionRow>> {
        let locks = Arc::clone(&self.services.locks);
        let sessions = lockservice::shards::sessions(locks, self.deadline).await;
        let sessions = sessions.or_fail(Kind::Unreachable, || "cannot list the sessions".into())?;
        let is_writer = |row: &SessionRow| {
            let profile = row.client.profile();
            profile.purpose == Some(Purpose::RawWriter)
                && profile.namespace() == self.volume.namespace
        };
        Ok(sessions.into_iter().find(|row| row.spans > 0 && is_writer(row)))
    }

    fn refusal(&self, holder: &SessionRow) -> Failure {
        let message = format!(
            "volume {} has a writer: {:?} on {:?} (session {}); stop it first",
            self.volume.name, holder.client.owner, holder.client.host, holder.session.0
        );
        Failure::new(Kind::Failed, message)
    }

    async fn pause(&self) -> Outcome {
        if self.world.clock.now() + POLL_INTERVAL >= self.deadline {
            let message = format!(
                "the previous writer of volume {} is not fenced yet: see `plumeria sessions`",
                self.volume.name
            );
            return Err(Failure::new(Kind::Failed, message));
        }
        self.world.clock.sleep(POLL_INTERVAL).await;
        Ok(())
    }
}
