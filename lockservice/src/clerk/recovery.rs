//! Collects a dead session's locks from all shards.
//!
//! The lists are consistent if they cover every group exactly once; a group that moved during the
//! collection appears in none or two. Timing does not matter otherwise, because a shard grants
//! nothing to a session that it knows to be dead.

use std::sync::Arc;

use world::Time;

use super::{RETRY_INTERVAL, RPC_TIMEOUT, Shared};
use crate::{
    bug::Bug,
    protocol::{
        error::Error,
        group::LockGroup,
        name::{Grant, Held, SessionId},
        service::Service,
    },
};

/// Returns all locks of `dead` and an upper bound of its grant numbers. `home` lists its locks on
/// the home shard. Returns `None` if this session ends first.
pub(super) async fn dead_session_locks(
    shared: &Arc<Shared>,
    dead: SessionId,
    home: Vec<Held>,
) -> Option<(Vec<Held>, Grant)> {
    if shared.state.lock().machine.shards() == 1 || Bug::EstateOfHomeOnly.is_enabled() {
        return Some((home, Grant(0)));
    }
    loop {
        if shared.end_reason().is_some() {
            return None;
        }
        let deadline = shared.world.clock.now() + RPC_TIMEOUT;
        match shared.world.until(deadline, collect(shared, dead, deadline)).await {
            Ok(Ok(Some(found))) => return Some(found),
            Ok(Ok(None)) => tracing::debug!(
                dead = dead.0,
                "lock groups moved while listing a dead session's locks; retrying"
            ),
            Ok(Err(error)) => {
                tracing::debug!(%error, dead = dead.0, "cannot list a dead session's locks; retrying");
            }
            Err(_) => {}
        }
        shared.world.clock.sleep(RETRY_INTERVAL).await;
    }
}

/// Queries every shard. Returns `None` if a group moved in the meantime.
async fn collect(
    shared: &Arc<Shared>,
    dead: SessionId,
    deadline: Time,
) -> Result<Option<(Vec<Held>, Grant)>, Error> {
    let shards: Vec<Arc<dyn Service>> =
        shared.links.lock().iter().map(|link| Arc::clone(&link.service)).collect();
    let (mut held, mut newest) = (Vec::new(), Grant(0));
    let mut covered: Vec<LockGroup> = Vec::new();
    for shard in &shards {
        let locks = shard.estate(dead, deadline).await?;
        held.extend(locks.held);
        covered.extend(locks.here);
        newest = newest.max(locks.newest);
    }
    covered.sort_unstable();
    Ok(LockGroup::all().eq(covered).then_some((held, newest)))
}
