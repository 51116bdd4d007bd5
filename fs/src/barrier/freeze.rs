//! Holds a volume still, for a snapshot or a revert. `barrier` is the side of the mounts.

use lockservice::{
    Locks, Mode, Name, Pin, Span,
    message::{Kind, SessionRow},
};
use world::World;

use crate::{
    clients,
    error::{Error, Refusal},
    layout::{
        features::{Features, LOCK_IN_USE},
        geometry::{LOCK_BARRIER, LOCK_BEFORE_BARRIER, LOCK_SCHEDULE},
    },
};

/// The locks with which one session holds the volume still. They are released with the session.
pub struct Freeze<'a> {
    world: &'a World,
    locks: &'a dyn Locks,
    pins: Vec<Pin>,
}

impl<'a> Freeze<'a> {
    /// Takes the locks of a client, which keep a revert or a repair away. Stops no client yet.
    ///
    /// # Errors
    /// If the lock service fails.
    #[world::compile_once]
    pub async fn prepare(world: &'a World, locks: &'a dyn Locks) -> Result<Self, Error> {
        for span in Features::client_locks(false) {
            drop(locks.acquire(span, span, Mode::Shared).await?);
        }
        Ok(Self { world, locks, pins: Vec::new() })
    }

    /// Whether this session is the only one that takes scheduled snapshots from now on.
    ///
    /// # Errors
    /// If the lock service fails.
    pub async fn claim_schedule(&mut self) -> Result<bool, Error> {
        self.try_acquire(LOCK_SCHEDULE).await
    }

    /// Waits until every mount has flushed its changes and makes no more, and every dead one is
    /// recovered. The disk then holds a file system that needs no replay.
    ///
    /// # Errors
    /// If the lock service fails.
    pub async fn stop_writers(&mut self) -> Result<(), Error> {
        self.write_back().await?;
        self.acquire(LOCK_BARRIER).await
    }

    /// Whether [`Self::stop_writers`] would wait for a mount that has missed a renewal, and so end its
    /// session.
    pub async fn has_silent_writer(locks: &dyn Locks) -> bool {
        let spans = [LOCK_BEFORE_BARRIER, LOCK_BARRIER].map(Span::one);
        locks.without_silent_holders(spans.into(), Mode::Exclusive).await.len() < spans.len()
    }

    /// As [`Self::stop_writers`], but returns `false` at once if a mount holds the barrier.
    ///
    /// # Errors
    /// If the lock service fails.
    pub async fn try_stop_writers(&mut self) -> Result<bool, Error> {
        self.try_acquire(LOCK_BARRIER).await
    }

    /// The first step of [`Self::stop_writers`]: waits until every mount has flushed most of its
    /// changes, and every dead one is recovered. The writers continue.
    ///
    /// # Errors
    /// If the lock service fails.
    #[world::compile_once]
    pub async fn write_back(&mut self) -> Result<(), Error> {
        self.acquire(LOCK_BEFORE_BARRIER).await
    }

    /// Makes every worker drop its cache and restart, waits for the cluster's own sessions, and keeps
    /// new clients out.
    ///
    /// # Errors
    /// [`Error::Refused`], which names the clients, while a mount or another command uses the volume.
    pub async fn evict_clients(&mut self) -> Result<(), Error> {
        let users = clients::users(self.world, self.locks, |row| row.client.kind != Kind::Worker);
        let describe =
            |row: &SessionRow| format!("{:?} on {:?}", row.client.owner, row.client.host);
        let users: Vec<String> = users.await?.iter().map(describe).collect();
        if !users.is_empty() {
            return Err(Refusal::InUseDuringRevert(users).into());
        }
        self.acquire(LOCK_IN_USE).await?;
        self.stop_writers().await?;
        self.check()
    }

    /// Checks that no client has written since [`Self::stop_writers`].
    ///
    /// # Errors
    /// [`Error::Expired`] if this session has lost its lease.
    pub fn check(&self) -> Result<(), Error> {
        self.locks.held(LOCK_BARRIER, Mode::Exclusive).map(drop).ok_or(Error::Expired)
    }

    /// Lets clients and snapshots continue while the session stays open. Should the session die, a
    /// revert, a repair and a deletion still wait until it is fenced.
    ///
    /// # Errors
    /// If the lock service fails.
    pub async fn release(mut self) -> Result<(), Error> {
        self.pins.clear();
        for name in [LOCK_BARRIER, LOCK_BEFORE_BARRIER, LOCK_IN_USE] {
            self.locks.give_up(Span::one(name)).await?;
        }
        let in_use = Span::one(LOCK_IN_USE);
        drop(self.locks.acquire(in_use, in_use, Mode::Shared).await?);
        Ok(())
    }

    async fn try_acquire(&mut self, name: Name) -> Result<bool, Error> {
        let pin = self.locks.try_acquire(Span::one(name), Mode::Exclusive).await?;
        Ok(pin.map(|pin| self.pins.push(pin)).is_some())
    }

    async fn acquire(&mut self, name: Name) -> Result<(), Error> {
        let span = Span::one(name);
        self.pins.push(self.locks.acquire(span, span, Mode::Exclusive).await?);
        Ok(())
    }
}
