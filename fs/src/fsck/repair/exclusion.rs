//! Keeps all other clients away from the volume during a repair.
//!
//! The repair holds two locks exclusively: the one that every client holds shared while it is
//! connected, and the journal slots, without which no client can write. Neither is ever
//! requested with waiting, because that would revoke it from a running mount.
//!
//! Workers are evicted first, as by a revert. One that reconnects finds no journal slot.

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use lockservice::{
    Grant, Locks, Mode, Name, Pin, Span,
    message::{Kind, SessionRow},
};
use world::{Time, World};

use crate::{
    clients,
    error::{Error, Refusal},
    layout::{
        features::{LOCK_IN_USE, LOCK_KNOWS_FEATURES},
        geometry::{LOCK_JOURNALS, MAX_JOURNAL_SLOTS, SegmentNo},
    },
};

const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// How long evicted workers get to close their sessions, and how often that is checked. The locks
/// must be taken before the first of them reconnects.
const WORKER_CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
const WORKER_POLL_INTERVAL: Duration = Duration::from_millis(10);
const JOURNALS: Span = Span::segment(LOCK_JOURNALS, 0, MAX_JOURNAL_SLOTS);

/// Proof that no other client uses the volume. No client can start until this is released.
pub struct Exclusion<'a> {
    locks: &'a dyn Locks,
    connection: Pin,
    journals: Pin,
    is_abandoned: AtomicBool,
}

impl<'a> Exclusion<'a> {
    /// Evicts the workers and takes the locks. Waits up to `timeout` for the cluster's own sessions and
    /// for the recovery of dead ones, so the session needs a recoverer: see
    /// [`super::TolerantRecovery`].
    ///
    /// # Errors
    /// [`Error::Refused`], which names the clients, if any but workers are connected or a worker does
    /// not leave; [`Error::Late`] if a dead session is not recovered in time.
    pub async fn acquire(
        world: &World,
        locks: &'a dyn Locks,
        timeout: Duration,
    ) -> Result<Self, Error> {
        let deadline = world.clock.now() + timeout;
        loop {
            refuse_clients(world, locks).await?;
            let mut workers = clients::unmarked_sessions(locks).await?;
            workers.retain(is_worker);
            let locked = if workers.is_empty() {
                Self::try_lock(locks).await?
            } else {
                Self::evict_workers_and_lock(world, locks, deadline).await?
            };
            if let Some(exclusion) = locked {
                // A client may have opened its session meanwhile.
                refuse_clients(world, locks).await?;
                return Ok(exclusion);
            }
            if world.clock.now() >= deadline {
                refuse(&workers)?;
                return Err(Error::Late("the recovery of a dead client"));
            }
            world.clock.sleep(RETRY_INTERVAL).await;
        }
    }

    async fn try_lock(locks: &'a dyn Locks) -> Result<Option<Self>, Error> {
        let connection = Span::one(LOCK_KNOWS_FEATURES);
        let Some(connection) = locks.try_acquire(connection, Mode::Exclusive).await? else {
            return Ok(None);
        };
        let journals = locks.try_acquire(JOURNALS, Mode::Exclusive).await?;
        Ok(journals.map(|journals| Self {
            locks,
            connection,
            journals,
            is_abandoned: false.into(),
        }))
    }

    /// Returns `None` if a client is still there, or is back already.
    async fn evict_workers_and_lock(
        world: &World,
        locks: &'a dyn Locks,
        deadline: Time,
    ) -> Result<Option<Self>, Error> {
        let in_use = Span::one(LOCK_IN_USE);
        let evict = locks.acquire(in_use, in_use, Mode::Exclusive);
        let Ok(evicted) = world.until(deadline, evict).await else { return Ok(None) };
        drop(evicted?);
        let closed_by = world.clock.now() + WORKER_CLOSE_TIMEOUT;
        loop {
            let locked = Self::try_lock(locks).await?;
            if locked.is_some() || world.clock.now() >= closed_by {
                return Ok(locked);
            }
            world.clock.sleep(WORKER_POLL_INTERVAL).await;
        }
    }

    /// Admits clients again. The journal slots go first, because a mount does not wait for one.
    ///
    /// # Errors
    /// If the lock service fails.
    pub async fn release(self) -> Result<(), Error> {
        drop(self.journals);
        self.locks.give_up(JOURNALS).await?;
        drop(self.connection);
        Ok(())
    }

    /// Returns a grant number that is above the version of every block under these locks, and below
    /// the grants of their later owners. Passing the locks through this session orders the numbers.
    pub(super) async fn version_grant(
        &self,
        inodes: &BTreeSet<SegmentNo>,
        space: &BTreeSet<SegmentNo>,
        others: &[Name],
    ) -> Result<Grant, Error> {
        let inodes = inodes.iter().map(|segment| segment.inode_locks());
        let space = || space.iter().map(|segment| Span::one(segment.space_lock()));
        for span in inodes.chain(space()).chain(others.iter().copied().map(Span::one)) {
            drop(self.locks.acquire(span, span, Mode::Exclusive).await?);
        }
        // If the session died with a space lock, its recovery would have the segment's free extents
        // discarded, including those that a damaged bitmap wrongly shows as free.
        for span in space() {
            self.locks.give_up(span).await?;
        }
        Ok(self.locks.newest())
    }

    /// Whether a repair failed to write. The session must then expire instead of being closed.
    #[must_use]
    pub fn is_abandoned(&self) -> bool {
        self.is_abandoned.load(Ordering::Relaxed)
    }

    pub(super) fn abandon(&self) {
        self.is_abandoned.store(true, Ordering::Relaxed);
        self.locks.abandon();
    }
}

fn is_worker(row: &SessionRow) -> bool {
    row.client.kind == Kind::Worker
}

/// Fails if any client but a worker uses the volume.
async fn refuse_clients(world: &World, locks: &dyn Locks) -> Result<(), Error> {
    refuse(&clients::users(world, locks, |row| !is_worker(row)).await?)
}

/// Fails, and names `users`, unless there are none.
fn refuse(users: &[SessionRow]) -> Result<(), Error> {
    let describe = |row: &SessionRow| {
        format!("{:?} on {:?} (session {})", row.client.owner, row.client.host, row.session.0)
    };
    if users.is_empty() {
        return Ok(());
    }
    Err(Refusal::InUseDuringRepair(users.iter().map(describe).collect()).into())
}
