//! Both clerks' sides of a [`Transfer`].
//!
//! The old clerk pauses its revocations, its holder flushes, and it hands off. The new clerk then
//! inherits, and the old one closes its session, which releases the locks of all other kinds.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures_util::future::join_all;

use super::{Clerk, RETRY_INTERVAL, RPC_TIMEOUT, Shared, machine::Machine, usable_lease};
use crate::{
    bug::Bug,
    clerk::api::Locks as _,
    protocol::{
        error::Error,
        group::LockGroup,
        name::{Grant, Held, SessionId},
        service::Service,
        transfer::{Transfer, Transferred},
    },
};

/// How often the waits of a transfer check their condition. Programs are paused meanwhile.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The session whose locks a clerk inherits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Predecessor {
    /// The session.
    pub session: SessionId,
    /// Its [highest grant number](crate::Locks::newest) after its last change.
    pub newest: Grant,
}

impl Predecessor {
    /// Describes `session`, whose highest grant number is `newest`.
    #[must_use]
    pub const fn new(session: SessionId, newest: Grant) -> Self {
        Self { session, newest }
    }
}

impl Clerk {
    /// Starts no further revocation of the locks of `kinds` until [`Clerk::resume_revocations`], and
    /// waits for the running ones. That includes voluntary releases. The locks stay usable.
    pub async fn pause_revocations(&self, kinds: &[u8]) {
        self.shared.state.lock().machine.pause_revocations(kinds);
        self.shared.poll_machine(|machine| !machine.is_revoking_paused_kinds()).await;
    }

    /// Starts the revocations that have waited.
    pub fn resume_revocations(&self) {
        let effects = self.shared.state.lock().machine.resume_revocations();
        self.shared.run(effects);
    }

    /// Waits until every advisory request has its reply, including those whose callers have gone.
    pub async fn wait_for_advisory_requests(&self) {
        self.shared.poll_machine(|machine| !machine.has_advisory_requests()).await;
    }

    /// Stops using the locks for good, without releasing them. The lease is still renewed, so that a
    /// successor can inherit them. Revocations must be paused, and the holder must be clean.
    pub fn hand_off(&self) {
        let effects = self.shared.state.lock().machine.hand_off();
        self.shared.run(effects);
    }

    /// Closes the session after its successor has inherited. Waits for this clerk's recoveries.
    ///
    /// # Errors
    /// If the service cannot be reached. The session then expires with its lease.
    pub async fn close_after_transfer(&self) -> Result<(), Error> {
        let shared = &self.shared;
        let closed = shared.end_session(shared.world.clock.now() + shared.acquire_timeout).await;
        shared.end(Error::Closed);
        closed
    }

    /// Checks that every shard would allow this session to inherit from `from`.
    ///
    /// # Errors
    /// As [`Clerk::inherit`].
    pub async fn check_inheritance(&self, from: SessionId) -> Result<(), Error> {
        let to = self.shared.session;
        let transfer = Transfer { from, to, kinds: Vec::new(), seen: Grant(0), dry_run: true };
        self.shared.transfer(&transfer).await.map(drop)
    }

    /// Renews the lease, so that it ends after any that another clerk has now. A cache that relies on
    /// the predecessor's lease can then rely on this one.
    ///
    /// # Errors
    /// If the lease runs out first.
    pub async fn renew_now(&self) -> Result<(), Error> {
        let shared = &self.shared;
        let wanted = shared.world.clock.now() + usable_lease(shared.lease);
        shared.renew.notify_one();
        while self.valid_until() < wanted {
            shared.check_usable()?;
            shared.world.clock.sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Takes over the advisory locks of a session that has [handed off](Clerk::hand_off), and its
    /// locks of `kinds`. No other session has held them in between. Their revocations wait from this
    /// call on, and the caller resumes them once its holder knows what the locks protect.
    ///
    /// # Errors
    /// [`Error::Expired`] if either session has lost its lease; [`Error::Denied`] if they belong to
    /// different nodes or volumes.
    /// Some of the locks may then have moved.
    pub async fn inherit(&self, from: Predecessor, kinds: &[u8]) -> Result<(), Error> {
        let shared = &self.shared;
        shared.state.lock().machine.pause_revocations(kinds);
        let transfer = Transfer {
            from: from.session,
            to: shared.session,
            kinds: kinds.to_vec(),
            seen: from.newest,
            dry_run: false,
        };
        let mut expected = shared.transfer(&transfer).await?;
        // The locks arrive on the event streams, in order with their revocations.
        loop {
            shared.check_usable()?;
            {
                let held = &shared.state.lock().machine.held;
                while expected.pop_if(|it| held.covers(it.span, it.mode).is_some()).is_some() {}
            }
            if expected.is_empty() {
                return Ok(());
            }
            shared.world.clock.sleep(POLL_INTERVAL).await;
        }
    }
}

impl Shared {
    /// Waits until `condition` holds, or the session has ended.
    async fn poll_machine(&self, condition: impl Fn(&Machine) -> bool) {
        let is_done = || {
            let machine = &self.state.lock().machine;
            machine.has_ended() || condition(machine)
        };
        while !is_done() {
            self.world.clock.sleep(POLL_INTERVAL).await;
        }
    }

    fn check_usable(&self) -> Result<(), Error> {
        match self.end_reason() {
            None if self.valid() => Ok(()),
            reason => Err(reason.unwrap_or(Error::Expired)),
        }
    }

    /// Sends `transfer` to all shards until it is complete in every group, which may be moving.
    /// Returns the locks that the shards have listed.
    async fn transfer(&self, transfer: &Transfer) -> Result<Vec<Held>, Error> {
        let mut remaining: BTreeSet<LockGroup> = LockGroup::all().collect();
        let mut held = Vec::new();
        loop {
            self.check_usable()?;
            let is_home_only = !transfer.dry_run && Bug::TransferOfHomeOnly.is_enabled();
            let others: Vec<Arc<dyn Service>> = {
                let links = self.links.lock();
                let others = links.iter().skip(1).filter(|_| !is_home_only);
                others.map(|link| Arc::clone(&link.service)).collect()
            };
            let calls = others.iter().map(|shard| self.try_transfer(&**shard, transfer));
            let mut replies = join_all(calls).await;
            // The home shard comes last, because it is the first to know that a session has died.
            // Its reply proves that no shard has released a lock of the old session.
            let home = self.try_transfer(&*self.service, transfer).await;
            let is_confirmed = matches!(home, Ok(Some(_)));
            replies.push(home);
            for reply in replies {
                let Some(reply) = reply? else { continue };
                remaining.retain(|group| !reply.groups.contains(group));
                held.extend(reply.held);
            }
            if is_confirmed && (remaining.is_empty() || is_home_only) {
                return Ok(held);
            }
            self.world.clock.sleep(RETRY_INTERVAL).await;
        }
    }

    /// Returns `None` if the call must be repeated.
    async fn try_transfer(
        &self,
        shard: &dyn Service,
        transfer: &Transfer,
    ) -> Result<Option<Transferred>, Error> {
        self.messages.fetch_add(1, Ordering::Relaxed);
        let deadline = self.world.clock.now() + RPC_TIMEOUT;
        let reply = self.world.until(deadline, shard.transfer(transfer.clone(), deadline)).await;
        self.world.fault_point("clerk: during a transfer").await;
        match reply {
            Ok(Ok(transferred)) => Ok(Some(transferred)),
            Ok(Err(error @ (Error::Expired | Error::Denied(_) | Error::Protocol(_)))) => Err(error),
            Ok(Err(_)) | Err(_) => Ok(None),
        }
    }
}
