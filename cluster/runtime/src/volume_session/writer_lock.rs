//! The locks that give a raw volume one writer.
//!
//! | claim | `LOCK_RAW_EXPORT` | [`LOCK_RAW_WRITER`] |
//! |---|---|---|
//! | `Export` | exclusive | shared |
//! | `Snapshot` | | shared |
//! | `Sole` | | exclusive |
//!
//! The last claim is for a writer that cannot pause, and must therefore never run beside a snapshot.
//!
//! The lock service releases the lock of a dead writer only after another client has fenced it.
//! The writer's own session recovers nobody, because a snapshot or a deletion under this lock would
//! then count it as a user of the volume. A temporary session does that while the lock is awaited.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use async_trait::async_trait;
use blockstore::VirtualDisk;
use bytes::Bytes;
use client::{
    Connector, VolumeRef,
    config::Client,
    failure::{Failure, Kind, OrFail as _, Outcome},
    remote::Remote,
};
use lockservice::{
    Clerk, Holder, Locks as _, Mode, Name, Pin, Purpose, Reports, SessionId, Span,
    message::SessionRow,
};
use tokio::sync::Notify;
use world::{Time, World};

use crate::session::ClientIdentity;

pub use client::LOCK_RAW_WRITER;

/// Held exclusively by the one writable export.
const LOCK_RAW_EXPORT: Name = Name(LOCK_RAW_WRITER.0 + 1);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What a session wants of a raw volume.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Claim {
    /// To write, and to pause for snapshots.
    Export,
    /// To keep out the writers that would not pause.
    Snapshot,
    /// To keep out all writers and snapshots.
    Sole,
}

impl Claim {
    /// In the order in which they are taken. A read-only node gets a clear refusal only for an
    /// exclusive lock.
    const fn locks(self) -> &'static [(Name, Mode)] {
        match self {
            Self::Export => &[(LOCK_RAW_EXPORT, Mode::Exclusive), (LOCK_RAW_WRITER, Mode::Shared)],
            Self::Snapshot => &[(LOCK_RAW_WRITER, Mode::Shared)],
            Self::Sole => &[(LOCK_RAW_WRITER, Mode::Exclusive)],
        }
    }

    /// Other commands wait for a snapshot, but are refused by a writer.
    const fn owner(self) -> &'static str {
        match self {
            Self::Export | Self::Sole => Purpose::RawWriter.owner(),
            Self::Snapshot => "snapshot command",
        }
    }
}

/// A session that holds the writer lock of a volume.
pub struct WriterLock {
    /// The session, whose ID is the writer's fence.
    pub clerk: Arc<Clerk>,
    holder: Arc<WriterHolder>,
    pins: Vec<Pin>,
}

/// Flushes before the session gives up a lock, and reports the session's end.
#[derive(Default)]
struct WriterHolder {
    disk: OnceLock<Arc<dyn VirtualDisk>>,
    ended: Notify,
}

#[async_trait]
#[deny(clippy::missing_trait_methods, reason = "the defaults suit only test doubles")]
impl Holder for WriterHolder {
    async fn revoke(&self, _: Span, _: Option<Mode>) {
        let Some(disk) = self.disk.get() else { return };
        let error = loop {
            match disk.flush().await {
                Ok(()) => return,
                Err(
                    error @ (blockstore::Error::Stalled { .. } | blockstore::Error::Unreachable),
                ) => {
                    tracing::warn!(%error, "cannot flush the volume for a snapshot; retrying");
                }
                Err(error) => break error,
            }
        };
        tracing::error!(%error, "cannot flush the volume for a snapshot; ending the export");
        self.expired();
        // The lock must stay until the session is fenced.
        std::future::pending::<()>().await;
    }

    fn expired(&self) {
        self.ended.notify_one();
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
        Self::claim(world, client, connector, Claim::Sole, timeout).await
    }

    pub(super) async fn claim(
        world: &World,
        client: &Client,
        connector: &Connector,
        claim: Claim,
        timeout: Duration,
    ) -> Outcome<Self> {
        let services = &Remote::new(world, client, wire::Role::Tool, 0)?.access(world).services;
        let volume = connector.volume();
        let mut session = ClientIdentity::tool(claim.owner()).session();
        session.owner = volume.owner(&session.owner);
        let clerk =
            services.open_session_until(world, session, world.clock.now() + timeout).await?;
        let unlocked = Self::of_session(Arc::clone(&clerk));
        let deadline = world.clock.now() + clerk.lease() + timeout;
        let contest = Contest { world, services, clerk: &clerk, volume, claim, deadline };
        let acquire = async {
            if let Some(pins) = contest.wait_while_leased().await? {
                return Ok(pins);
            }
            let recoverer = connector.snapshot_session().await?;
            let pins = contest.wait_for_recovery().await;
            recoverer.close().await;
            pins
        };
        match acquire.await {
            Ok(pins) => Ok(Self { pins, ..unlocked }),
            Err(failure) => {
                let _ = world.until(world.clock.now() + timeout, clerk.close()).await;
                Err(failure)
            }
        }
    }

    /// Takes no lock yet.
    pub(super) fn of_session(clerk: Arc<Clerk>) -> Self {
        let holder = Arc::new(WriterHolder::default());
        clerk.attach(Arc::clone(&holder) as _, None);
        Self { clerk, holder, pins: Vec::new() }
    }

    /// Makes the session flush `disk` before it gives up a lock.
    pub(super) fn flush_on_revocation(&self, disk: Arc<dyn VirtualDisk>) {
        assert!(self.holder.disk.set(disk).is_ok(), "a session has one disk");
    }

    /// Waits until the session has ended.
    pub async fn expired(&self) {
        self.holder.ended.notified().await;
    }

    /// Releases the lock. All writes must be flushed.
    pub async fn release(self, world: &World, timeout: Duration) {
        drop(self.pins);
        // If closing fails, the session expires with its lease.
        let _ = world.until(world.clock.now() + timeout, self.clerk.close()).await;
    }
}

/// An attempt to get the locks of a claim.
struct Contest<'a> {
    world: &'a World,
    services: &'a client::Cluster,
    clerk: &'a Clerk,
    volume: &'a VolumeRef,
    claim: Claim,
    deadline: Time,
}

impl Contest<'_> {
    /// Watches the holder's lease. A renewal shows that the holder is alive, and is an error.
    /// Returns `None` if the holder is dead and has to be fenced.
    async fn wait_while_leased(&self) -> Outcome<Option<Vec<Pin>>> {
        // The latest time at which the lease ends, unless it is renewed.
        let (mut latest_end, mut is_logged) = (None, false);
        loop {
            if let Some(pins) = self.try_acquire().await? {
                return Ok(Some(pins));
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

    async fn wait_for_recovery(&self) -> Outcome<Vec<Pin>> {
        loop {
            if let Some(pins) = self.try_acquire().await? {
                return Ok(pins);
            }
            if let Some(row) = self.holder().await?.filter(|row| row.live) {
                return Err(self.refusal(&row));
            }
            self.pause().await?;
        }
    }

    /// Never waits, because a waiting request would revoke the lock of a running writer.
    async fn try_acquire(&self) -> Outcome<Option<Vec<Pin>>> {
        let mut pins = Vec::new();
        for &(name, mode) in self.claim.locks() {
            let pin = match self.clerk.try_acquire(Span::one(name), mode).await {
                Err(lockservice::Error::Denied(reason)) => {
                    let message = format!("{reason}: this node may export only with --read-only");
                    return Err(Failure::new(Kind::Failed, message));
                }
                result => result.or_fail(Kind::Unreachable, || "cannot lock the volume".into())?,
            };
            let Some(pin) = pin else { return Ok(None) };
            pins.push(pin);
        }
        Ok(Some(pins))
    }

    /// The session of another writer of the volume that holds a lock.
    async fn holder(&self) -> Outcome<Option<SessionRow>> {
        let locks = Arc::clone(&self.services.locks);
        let sessions =
            lockservice::shards::list_sessions(locks, Reports::Omitted, self.deadline).await;
        let sessions = sessions.or_fail(Kind::Unreachable, || "cannot list the sessions".into())?;
        let is_writer = |row: &SessionRow| {
            let profile = row.client.profile();
            profile.purpose == Some(Purpose::RawWriter)
                && profile.namespace() == self.volume.namespace
                && row.session != self.clerk.session()
        };
        Ok(sessions.into_iter().find(|row| row.spans > 0 && is_writer(row)))
    }

    fn refusal(&self, holder: &SessionRow) -> Failure {
        let remedy = match self.claim {
            Claim::Export | Claim::Sole => "stop it first",
            Claim::Snapshot => "it cannot pause for a snapshot, so stop it first, or upgrade it",
        };
        let message = format!(
            "volume {} has a writer: {:?} on {:?} (session {}); {remedy}",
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
