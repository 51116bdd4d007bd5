//! Finds the clients that use a volume, for the commands that need it to themselves.
//!
//! The cluster opens short sessions of its own, for example to publish a snapshot. An operator can
//! do nothing about such an *internal* session, so it is never a reason to refuse a command. The
//! command waits for its locks instead.

use std::{collections::BTreeMap, time::Duration};

use lockservice::{
    Locks, Mode, Span,
    message::{Kind, SessionRow},
};
use world::World;

use crate::{bug::Bug, error::Error, layout::geometry::LOCK_INTERNAL};

/// How long a tool's session gets to end. An internal one releases [`LOCK_INTERNAL`] just before.
const CLOSE_GRACE: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Marks a tool's session as internal until it closes. Call this before a recoverer is attached.
///
/// # Errors
/// If the lock service fails.
pub async fn mark_internal(locks: &dyn Locks) -> Result<(), Error> {
    if !Bug::InternalSessionCounts.is_enabled() {
        let span = Span::one(LOCK_INTERNAL);
        drop(locks.acquire(span, span, Mode::Shared).await?);
    }
    Ok(())
}

/// A tool uses the volume only if it can recover other sessions.
pub(crate) fn uses_volume(row: &SessionRow) -> bool {
    row.client.able || row.client.kind != Kind::Tool
}

/// The other live sessions that use the volume and are not marked as internal.
pub(crate) async fn unmarked_sessions(locks: &dyn Locks) -> Result<Vec<SessionRow>, Error> {
    let mut sessions = locks.sessions_without(LOCK_INTERNAL).await?;
    sessions.retain(|row| row.session != locks.session() && uses_volume(row));
    Ok(sessions)
}

/// As [`unmarked_sessions`], for those that `counts` accepts, and without an internal session that
/// is closing.
pub(crate) async fn users(
    world: &World,
    locks: &dyn Locks,
    counts: impl Fn(&SessionRow) -> bool + Send + Sync,
) -> Result<Vec<SessionRow>, Error> {
    let mut first_seen = BTreeMap::new();
    loop {
        let now = world.clock.now();
        let mut users = unmarked_sessions(locks).await?;
        users.retain(&counts);
        let is_certain = |row: &SessionRow| {
            let since = *first_seen.entry(row.session).or_insert(now);
            row.client.kind != Kind::Tool || now.since(since) >= CLOSE_GRACE
        };
        // Only a client that is running is a reason to refuse.
        let are_silent = !users.is_empty() && users.iter().all(SessionRow::is_silent);
        if are_silent && locks.expire_silent_sessions().await.is_ok() {
            world.clock.sleep(RETRY_INTERVAL).await;
            continue;
        }
        if users.is_empty() || users.iter().any(is_certain) {
            return Ok(users);
        }
        world.clock.sleep(RETRY_INTERVAL).await;
    }
}
