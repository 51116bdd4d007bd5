//! The clerk's background tasks: sending, listening, lease renewal, revocation and recovery.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures_util::StreamExt;
use tokio::sync::Notify;
use world::{Time, World, background};

use super::{
    Attached, RETRY_INTERVAL, RPC_TIMEOUT, ShardLink, Shared, machine::RevocationId, recovery,
    usable_lease,
};
use crate::{
    bug::Bug,
    protocol::{
        error::Error,
        group::Shard,
        name::{Held, Mode, SessionId, Span},
        service::Service,
    },
    table::Table,
};

impl Shared {
    /// Starts the send and listen tasks for `shard`.
    pub(super) fn open_link(self: &Arc<Self>, shard: Shard, service: Arc<dyn Service>) {
        let link =
            Arc::new(ShardLink { shard, service, send: Notify::new(), relisten: Notify::new() });
        let sends = send(Arc::clone(self), Arc::clone(&link));
        let listens = listen(Arc::clone(self), Arc::clone(&link));
        self.links.lock().push(link);
        let mut tasks = self.tasks.lock();
        tasks.push(background::spawn(&self.world, "lock requests", sends));
        tasks.push(background::spawn(&self.world, "lock events", listens));
    }

    pub(super) fn open_links(self: &Arc<Self>, shards: u32) {
        let known = u32::try_from(self.links.lock().len()).unwrap_or(u32::MAX);
        for shard in (known..shards).map(Shard) {
            match self.service.shard(shard) {
                Some(service) => self.open_link(shard, service),
                None => tracing::error!(?shard, "cannot reach a lock service shard"),
            }
        }
    }
}

/// Sends batches to one shard. Retries each batch until it is applied or rejected.
async fn send(shared: Arc<Shared>, link: Arc<ShardLink>) {
    loop {
        let batch = {
            let mut state = shared.state.lock();
            if state.machine.end_reason.is_some() {
                return;
            }
            state.machine.batch(link.shard)
        };
        let Some((seq, ops)) = batch else {
            link.send.notified().await;
            continue;
        };
        if !shared.check_lease() {
            return;
        }
        shared.messages.fetch_add(1, Ordering::Relaxed);
        let deadline = shared.world.clock.now() + RPC_TIMEOUT;
        let request = link.service.request(shared.session, seq, &ops, deadline);
        match shared.world.until(deadline, request).await {
            Ok(Ok(())) => {
                background::succeeded();
                shared.state.lock().machine.acked(link.shard, seq);
            }
            Ok(Err(Error::Moved { group, by })) => {
                let moved = (group, by);
                let effects = shared.state.lock().machine.batch_rejected(link.shard, seq, moved);
                shared.run(effects);
            }
            Ok(Err(Error::Expired)) => return shared.end(Error::Expired),
            Ok(Err(Error::Denied(reason))) => {
                tracing::error!(reason, "lock operations were denied; ending the session");
                return shared.end(Error::Expired);
            }
            Ok(Err(error)) => {
                background::failed(&error);
                tracing::debug!(%error, "sending a batch of lock operations failed; retrying");
                shared.world.clock.sleep(RETRY_INTERVAL).await;
            }
            Err(_) => background::failed(&Error::Unreachable),
        }
    }
}

/// Receives the session's events from one shard, and reopens the stream whenever it ends.
async fn listen(shared: Arc<Shared>, link: Arc<ShardLink>) {
    loop {
        let forfeitures = {
            let mut state = shared.state.lock();
            if state.machine.end_reason.is_some() {
                return;
            }
            state.machine.begin_listen(link.shard);
            state.forfeitures
        };
        shared.messages.fetch_add(1, Ordering::Relaxed);
        // A request that was lost must end before the service fences a holder that hears nothing.
        let deadline = shared.world.clock.now() + RPC_TIMEOUT.min(shared.lease);
        let listen = link.service.listen(shared.session, deadline);
        let stream = shared.world.until(deadline, listen).await;
        match stream {
            Ok(Ok(mut events)) => 'stream: loop {
                background::succeeded();
                let relisten = std::pin::pin!(link.relisten.notified());
                let next = futures_util::future::select(events.next(), relisten).await;
                let futures_util::future::Either::Left((Some(group), _)) = next else { break };
                if !shared.check_lease() {
                    return;
                }
                for event in group {
                    let mut state = shared.state.lock();
                    if state.forfeitures != forfeitures {
                        break 'stream;
                    }
                    let effects = state.machine.event(link.shard, event);
                    drop(state);
                    shared.run(effects);
                }
            },
            Ok(Err(Error::Expired)) => return shared.end(Error::Expired),
            Ok(Err(error)) => {
                background::failed(&error);
                tracing::debug!(%error, "cannot open the lock event stream; retrying");
            }
            Err(_) => background::failed(&Error::Unreachable),
        }
        shared.world.clock.sleep(RETRY_INTERVAL).await;
    }
}

/// Renews the lease at a third of its duration. If the usable lease runs out, ends the session, or
/// keeps trying if the clerk outlasts outages. `world` and `service` belong to the renewal thread.
pub(super) async fn renew(
    shared: Arc<Shared>,
    world: World,
    service: Arc<dyn Service>,
    opened: Time,
) {
    let renewal_interval = shared.lease / 3;
    let mut next = opened + renewal_interval;
    let mut jeopardy_since = None;
    loop {
        let until = Time(shared.valid_until.load(Ordering::Acquire));
        let wake = if jeopardy_since.is_some() { next } else { next.min(until) };
        // Wake when the renewal is due, or early if the service requests fresh stats.
        let _ = world.until(wake, shared.renew.notified()).await;
        if shared.abandoned.load(Ordering::Acquire) || !shared.check_lease() {
            return;
        }
        let sent = world.clock.now();
        let has_lapsed = sent >= until;
        if has_lapsed && jeopardy_since.is_none() {
            tracing::warn!(
                session = shared.session.0,
                "the lease has ended; calls wait for a renewal"
            );
            jeopardy_since = Some(until);
        }
        let deadline = if has_lapsed { sent + RPC_TIMEOUT } else { until };
        let renewal = service.renew(shared.session, shared.renewal(), deadline);
        let renewed = match world.until(deadline, renewal).await {
            Ok(Err(Error::Expired)) if has_lapsed && Bug::ResumeAfterExpiry.is_enabled() => Ok(()),
            result => result.unwrap_or(Err(Error::Unreachable)),
        };
        background::record(&renewed);
        match renewed {
            Ok(()) => {
                // Without jeopardy, a lapse that `held` may have reported is final.
                if !shared.check_lease() {
                    return;
                }
                let late = Bug::LeaseFromAnswer.is_enabled();
                let from = if late { world.clock.now() } else { sent };
                let valid = from + usable_lease(shared.lease);
                let (success, failure) = (Ordering::AcqRel, Ordering::Acquire);
                if shared.valid_until.compare_exchange(until.0, valid.0, success, failure).is_err()
                {
                    return;
                }
                next = sent + renewal_interval;
                // The lease may also have ended while the renewal was in flight.
                if world.clock.now() >= until && shared.valid() {
                    shared.on_resumed(jeopardy_since.take().unwrap_or(until));
                }
            }
            Err(Error::Expired) => return shared.end(Error::Expired),
            Err(error)
                if has_lapsed
                    && (matches!(error, Error::Denied(_)) || error.is_certificate_revoked()) =>
            {
                tracing::error!(%error, "the renewal was denied; ending the session");
                return shared.end(Error::Expired);
            }
            Err(error) => {
                tracing::debug!(%error, "lease renewal failed; retrying");
                if matches!(error, Error::Protocol(_)) {
                    shared.renewal_refused.notify_one();
                }
                next = world.clock.now() + (shared.lease / 60).max(RETRY_INTERVAL);
            }
        }
    }
}

/// Periodically releases idle locks.
pub(super) async fn release_idle(shared: Arc<Shared>, idle: Duration, within: Span) {
    loop {
        let pause = (idle / 8).clamp(RETRY_INTERVAL, Duration::from_secs(60));
        shared.world.clock.sleep(pause).await;
        if !shared.check_lease() {
            return;
        }
        let limit = usize::try_from(Table::MAX_SPANS_PER_SESSION).unwrap_or(usize::MAX);
        let effects = {
            let mut state = shared.state.lock();
            state.machine.now = shared.world.clock.now();
            state.machine.release_idle(within, idle, limit)
        };
        shared.run(effects);
    }
}

/// Lets the holder flush, then releases the locks.
pub(super) async fn revoke(shared: Arc<Shared>, id: RevocationId, span: Span, keep: Option<Mode>) {
    let Some(attached) = shared.attachment.wait().await else { return };
    if !shared.check_lease() {
        return;
    }
    if Bug::ReleaseBeforeFlush.is_enabled() {
        let effects = shared.state.lock().machine.revoked(id);
        shared.run(effects);
    }
    for span in shared.namespace.to_user(span) {
        attached.holder.revoke(span, keep).await;
    }
    if shared.abandoned.load(Ordering::Acquire) {
        return;
    }
    shared.world.fault_point("clerk: before release").await;
    let effects = shared.state.lock().machine.revoked(id);
    shared.run(effects);
}

/// Recovers a dead session and reports completion, retrying each step until it succeeds.
pub(super) async fn recover(shared: Arc<Shared>, dead: SessionId, held: Vec<Held>) {
    let Some(Attached { recoverer, .. }) = shared.attachment.wait().await else { return };
    let Some(recoverer) = recoverer else {
        tracing::error!(
            dead = dead.0,
            "assigned to recover a session, but no recoverer is attached"
        );
        return;
    };
    let retry_interval = (shared.lease / 20).max(RETRY_INTERVAL);
    let Some((held, seen)) = recovery::dead_session_locks(&shared, dead, held).await else {
        return;
    };
    let held: Vec<Held> = held.into_iter().map(|it| shared.namespace.held_to_user(it)).collect();
    loop {
        if Bug::RecoveredEarly.is_enabled() {
            break;
        }
        match recoverer.recover(dead, held.clone()).await {
            Ok(()) => break,
            Err(error) => {
                background::failed(&error);
                tracing::warn!(dead = dead.0, %error, "session recovery failed; retrying");
            }
        }
        if !shared.check_lease() {
            return;
        }
        shared.world.clock.sleep(retry_interval).await;
    }
    shared.world.fault_point("clerk: before reporting a recovery").await;
    while shared.end_reason().is_none() {
        shared.messages.fetch_add(1, Ordering::Relaxed);
        let deadline = shared.world.clock.now() + RPC_TIMEOUT;
        let report = shared.service.recovered(dead, shared.session, seen, deadline);
        match shared.world.until(deadline, report).await {
            Ok(Ok(())) => break,
            Ok(Err(Error::Protocol(reason))) => {
                tracing::warn!(
                    dead = dead.0,
                    reason,
                    "recovery report rejected; another session is the recoverer"
                );
                break;
            }
            Ok(Err(error)) => {
                background::failed(&error);
                tracing::debug!(%error, "cannot report a completed recovery; retrying");
                shared.world.clock.sleep(RETRY_INTERVAL).await;
            }
            Err(_) => {}
        }
    }
    shared.state.lock().recovering.remove(&dead);
}
