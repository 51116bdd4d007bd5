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
    context::Context,
    fences::FenceState,
    map_session::{MAP_TIMEOUT, MapSession, RETRY_INTERVAL},
    members::Members,
    replica::ChainReplica,
};
use crate::{
    bug::Bug,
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

/// The task that confirms fences.
pub(super) struct FenceConfirmer {
    context: Arc<Context>,
    fences: Arc<FenceState>,
    members: Arc<Members>,
    map: Arc<MapSession>,
}

impl FenceConfirmer {
    pub(super) fn new(
        context: &Arc<Context>,
        fences: &Arc<FenceState>,
        members: &Arc<Members>,
        map: &Arc<MapSession>,
    ) -> Self {
        Self {
            context: Arc::clone(context),
            fences: Arc::clone(fences),
            members: Arc::clone(members),
            map: Arc::clone(map),
        }
    }

    /// Confirms fences once no chain that this server heads has a mutation of their sessions in
    /// flight or unflushed. Other sessions will see those mutations, and no client can replay them.
    pub(super) async fn run(self) {
        let mut versions = self.fences.versions();
        let mut progress = Progress::default();
        let mut draining = FuturesUnordered::new();
        let mut reported = 0;
        let mut next_notice = Time::NEVER;
        loop {
            // Read the version first, so that the list includes at least that version's sessions.
            let version = *versions.borrow_and_update();
            let new = progress.add(version, &self.fences.listed());
            draining.extend(new.into_iter().map(|session| self.drain_session(session)));
            while let Some(Some(session)) = draining.next().now_or_never() {
                progress.finish(session);
            }
            let complete = progress.complete();
            let now = self.context.world.clock.now();
            // A stopped server ends its flushes early.
            if self.context.lease.is_stopped() {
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
                _ = self.context.world.until(next_notice, versions.changed()) => {}
            }
        }
    }

    /// Confirms all fences up to `version` to the map.
    async fn report_fences(&self, version: u64) {
        while !self.context.lease.is_stopped() {
            let deadline = self.context.world.clock.now() + MAP_TIMEOUT;
            match self.map.confirm_fences(version, deadline).await {
                Ok(()) => return,
                Err(
                    LinkError::Unreachable(_) | LinkError::Expired(_) | LinkError::Superseded(_),
                ) => {
                    self.context.world.clock.sleep(RETRY_INTERVAL).await;
                }
                Err(fatal) => return self.context.fail(&fatal.to_string()),
            }
        }
    }

    /// Confirms the fences of `sessions` one by one, in the background. The next round repeats that.
    fn send_notices(&self, sessions: Vec<Fence>) {
        let notices = sessions.into_iter().map(Notice::Fenced).collect();
        let deadline = self.context.world.clock.now() + NOTICE_INTERVAL;
        self.context.world.spawn("block-confirm", self.map.notify_all(notices, deadline));
    }

    /// Waits until the chains of this head have no mutation of `session` in flight or unflushed.
    async fn drain_session(&self, session: Fence) -> Fence {
        let written = self.chains_written_by(session);
        while !self.can_confirm(session) {
            self.context.world.clock.sleep(FENCE_CHECK_INTERVAL).await;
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
        self.context.replicas.read().values().filter_map(written).collect()
    }

    /// Flushes the members until that succeeds, or a new chain version makes it unnecessary.
    async fn flush_chain(&self, replica: &ChainReplica, chain: ChainVersion) {
        let is_current = || replica.machine.lock().check_serving(chain).is_ok();
        while is_current()
            && !self.context.lease.is_stopped()
            && !Bug::ConfirmUnflushed.is_enabled()
        {
            let deadline = self.context.world.clock.now() + FLUSH_TIMEOUT;
            if self.members.flush(replica, chain, deadline).await.is_ok() {
                return;
            }
            self.context.world.clock.sleep(RETRY_INTERVAL).await;
        }
    }

    fn can_confirm(&self, session: Fence) -> bool {
        let replicas = self.context.replicas.all();
        replicas.iter().all(|replica| replica.machine.lock().can_confirm_fence(session))
    }
}
