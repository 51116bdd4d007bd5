//! Confirms fences to the map, once their sessions have no mutation in flight or unflushed here.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::pending,
    pin::pin,
    sync::Arc,
    time::Duration,
};

use futures_util::{
    FutureExt as _, StreamExt as _,
    future::{join_all, select},
    stream::FuturesUnordered,
};
use world::Time;

use super::{
    ChainReplica, ServerCore,
    heartbeat::{MAP_TIMEOUT, RETRY_INTERVAL},
};
use crate::{
    bug::{self, Bug},
    disk::Fence,
    ids::ChainVersion,
    protocol::link::{LinkError, Notice},
};

/// How often a pending fence checks whether its session's mutations have finished.
const FENCE_CHECK_INTERVAL: Duration = Duration::from_millis(2);
/// While a fence waits for a chain, the later ones are confirmed one by one at this interval.
const NOTICE_INTERVAL: Duration = Duration::from_millis(250);
/// Timeout of one attempt to flush a chain. A commit continues after the timeout.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// Which fences a server can confirm.
#[derive(Default)]
struct Progress {
    /// The newest version of the fence list.
    version: u64,
    /// For each listed session, the last version without it.
    seen: BTreeMap<Fence, u64>,
    /// The same for the sessions that may have mutations in flight or unflushed.
    draining: BTreeMap<Fence, u64>,
}

impl Progress {
    /// Returns the sessions of `listed` that are new.
    fn add(&mut self, version: u64, listed: &BTreeSet<Fence>) -> Vec<Fence> {
        if version <= self.version {
            return Vec::new();
        }
        self.seen
            .retain(|session, _| listed.contains(session) || self.draining.contains_key(session));
        let new: Vec<Fence> =
            listed.iter().filter(|it| !self.seen.contains_key(it)).copied().collect();
        let before = std::mem::replace(&mut self.version, version);
        self.seen.extend(new.iter().map(|session| (*session, before)));
        self.draining.extend(new.iter().map(|session| (*session, before)));
        new
    }

    fn finish(&mut self, session: Fence) {
        self.draining.remove(&session);
    }

    /// The version up to which all fences can be confirmed.
    fn complete(&self) -> u64 {
        self.draining.values().copied().min().unwrap_or(self.version)
    }

    /// The sessions that can be confirmed, although a later version than that lists them.
    fn ahead(&self) -> Vec<Fence> {
        let complete = self.complete();
        let later = self.seen.iter().filter(|(_, before)| **before >= complete);
        later.map(|(session, _)| *session).filter(|it| !self.draining.contains_key(it)).collect()
    }
}

impl ServerCore {
    /// Confirms fences once no chain that this server heads has a mutation of their sessions in
    /// flight or unflushed. Other sessions will see those mutations, and no client can replay them.
    pub(super) async fn confirm_fences(self: Arc<Self>) {
        let mut versions = self.fences.versions();
        let (mut progress, mut draining) = (Progress::default(), FuturesUnordered::new());
        let (mut reported, mut next_notice) = (0, Time::NEVER);
        loop {
            // Read the version first, so that the list includes at least that version's sessions.
            let version = *versions.borrow_and_update();
            let new = progress.add(version, &self.fences.listed());
            draining.extend(new.into_iter().map(|session| self.drain_session(session)));
            while let Some(Some(session)) = draining.next().now_or_never() {
                progress.finish(session);
            }
            let (complete, now) = (progress.complete(), self.world.clock.now());
            // A stopped server ends its flushes early.
            if self.lease.is_stopped() {
                return;
            }
            if complete > reported {
                self.fences.set_confirmed(complete);
                // The chains continue to drain, and their timeouts must be polled.
                let report = self.report_fences(complete);
                let drain = async {
                    while let Some(session) = draining.next().await {
                        progress.finish(session);
                    }
                    pending::<()>().await;
                };
                select(pin!(report), pin!(drain)).await;
                reported = complete;
                continue;
            }
            if now >= next_notice {
                self.send_notices(progress.ahead());
            }
            next_notice = match draining.is_empty() {
                true => Time::NEVER,
                false if now >= next_notice => now + NOTICE_INTERVAL,
                false => next_notice.min(now + NOTICE_INTERVAL),
            };
            tokio::select! {
                biased;
                Some(session) = draining.next() => progress.finish(session),
                _ = self.world.until(next_notice, versions.changed()) => {}
            }
        }
    }

    /// Confirms all fences up to `version` to the map.
    async fn report_fences(&self, version: u64) {
        while !self.lease.is_stopped() {
            let deadline = self.world.clock.now() + MAP_TIMEOUT;
            let (server, incarnation) = (self.config.server, self.incarnation());
            match self.link.confirm_fences(server, incarnation, version, deadline).await {
                Ok(()) => return,
                Err(
                    LinkError::Unreachable(_) | LinkError::Expired(_) | LinkError::Superseded(_),
                ) => {
                    self.world.clock.sleep(RETRY_INTERVAL).await;
                }
                Err(fatal) => return self.fail(&fatal.to_string()),
            }
        }
    }

    /// Confirms the fences of `sessions` one by one, in the background. The next round repeats that.
    fn send_notices(&self, sessions: Vec<Fence>) {
        let (link, sender) = (Arc::clone(&self.link), (self.config.server, self.incarnation()));
        let deadline = self.world.clock.now() + NOTICE_INTERVAL;
        self.world.spawn("block-confirm", async move {
            let notify = |session| link.notify(sender, Notice::Fenced(session), deadline);
            join_all(sessions.into_iter().map(notify)).await;
        });
    }

    /// Waits until the chains of this head have no mutation of `session` in flight or unflushed.
    async fn drain_session(&self, session: Fence) -> Fence {
        let written = self.chains_written_by(session);
        while !self.can_confirm(session) {
            self.world.clock.sleep(FENCE_CHECK_INTERVAL).await;
        }
        join_all(written.iter().map(|(replica, chain)| self.flush_chain(replica, *chain))).await;
        session
    }

    /// The chains of this head that may have unflushed mutations of `session`.
    fn chains_written_by(&self, session: Fence) -> Vec<(Arc<ChainReplica>, ChainVersion)> {
        let written = |replica: &Arc<ChainReplica>| {
            let machine = replica.machine.lock();
            machine.may_have_unflushed(session).then(|| (Arc::clone(replica), machine.version()))
        };
        self.replicas.read().values().filter_map(written).collect()
    }

    /// Flushes the members until that succeeds, or a new chain version makes it unnecessary.
    async fn flush_chain(&self, replica: &ChainReplica, chain: ChainVersion) {
        let is_current = || replica.machine.lock().check_serving(chain).is_ok();
        while is_current() && !self.lease.is_stopped() && !bug::is_enabled(Bug::ConfirmUnflushed) {
            let deadline = self.world.clock.now() + FLUSH_TIMEOUT;
            if self.flush_members(replica, chain, deadline).await.is_ok() {
                return;
            }
            self.world.clock.sleep(RETRY_INTERVAL).await;
        }
    }

    fn can_confirm(&self, session: Fence) -> bool {
        let replicas: Vec<_> = self.replicas.read().values().cloned().collect();
        replicas.iter().all(|replica| replica.machine.lock().can_confirm_fence(session))
    }
}
