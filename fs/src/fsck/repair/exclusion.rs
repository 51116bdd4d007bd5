//! Keeps all other clients away from the volume during a repair.
//!
//! The repair holds two locks exclusively: the one that every client holds shared while it is
//! connected, and the journal slots, without which no client can write. Neither is ever
//! requested with waiting, because that would revoke it from a running mount.

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use lockservice::{Grant, Locks, Mode, Name, Pin, Span, message::SessionRow};
use world::World;

use crate::{
    clients,
    error::{Error, Refusal},
    layout::{
        features::LOCK_KNOWS_FEATURES,
        geometry::{LOCK_JOURNALS, MAX_JOURNAL_SLOTS, SegmentNo},
    },
};

const RETRY_INTERVAL: Duration = Duration::from_millis(100);
const JOURNALS: Span = Span::segment(LOCK_JOURNALS, 0, MAX_JOURNAL_SLOTS);

/// Proof that no other client uses the volume. No client can start until this is released.
pub struct Exclusion<'a> {
    locks: &'a dyn Locks,
    connection: Pin,
    journals: Pin,
    is_abandoned: AtomicBool,
}

impl<'a> Exclusion<'a> {
    /// Takes the locks. Waits up to `timeout` for the cluster's own sessions and for the recovery of
    /// dead ones, so the session needs a recoverer: see [`super::TolerantRecovery`].
    ///
    /// # Errors
    /// [`Error::Format`], which names the clients, if any are connected; [`Error::Late`] if a dead
    /// session is not recovered in time.
    pub async fn acquire(
        world: &World,
        locks: &'a dyn Locks,
        timeout: Duration,
    ) -> Result<Self, Error> {
        let deadline = world.clock.now() + timeout;
        loop {
            refuse_clients(world, locks).await?;
            let connection = Span::one(LOCK_KNOWS_FEATURES);
            if let Some(connection) = locks.try_acquire(connection, Mode::Exclusive).await?
                && let Some(journals) = locks.try_acquire(JOURNALS, Mode::Exclusive).await?
            {
                // A read-only version 4 client needs neither lock, and may have started meanwhile.
                refuse_clients(world, locks).await?;
                return Ok(Self { locks, connection, journals, is_abandoned: false.into() });
            }
            if world.clock.now() >= deadline {
                return Err(Error::Late("the recovery of a dead client"));
            }
            world.clock.sleep(RETRY_INTERVAL).await;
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

async fn refuse_clients(world: &World, locks: &dyn Locks) -> Result<(), Error> {
    let describe = |row: &SessionRow| {
        format!("{:?} on {:?} (session {})", row.client.owner, row.client.host, row.session.0)
    };
    let users = clients::users(world, locks, |_| true).await?;
    let clients: Vec<String> = users.iter().map(describe).collect();
    if clients.is_empty() {
        return Ok(());
    }
    Err(Refusal::InUseDuringRepair(clients).into())
}
