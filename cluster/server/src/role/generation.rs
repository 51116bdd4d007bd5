//! Keeps a coordinator out of service if its state is from before a disaster recovery.

use std::{path::Path, time::Duration};

use blockstore::map::Map;
use client::failure::{Failure, Outcome};
use replica::{Generation, Host, Mesh, Role, Status, Term, Transport as _};
use wire::NodeId;
use world::World;

/// The subdirectory that a coordinator's directory has while a recovery is unfinished.
pub(crate) const UNFINISHED_RECOVERY: &str = "recovery";
/// The interval between queries of the members that are out of touch, and their timeout.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Refuses a directory that `plumeria recover` has begun to replace.
pub(crate) fn check_not_recovering(dir: &Path) -> Outcome {
    if !dir.join(UNFINISHED_RECOVERY).exists() {
        return Ok(());
    }
    Err(Failure::usage(format!(
        "the recovery of {} was interrupted: run the same `plumeria recover` command again",
        dir.display()
    )))
}

/// Waits until another member turns out to belong to a later generation. Such a member ignores this
/// coordinator's Raft messages, so it must be asked.
pub(crate) async fn wait_until_superseded(world: &World, mesh: &Mesh, host: &Host<Map>) -> Failure {
    loop {
        let (own, deadline) = (host.status(), world.clock.now() + POLL_INTERVAL);
        let queries =
            out_of_touch(&own).into_iter().map(|node| mesh.peek(own.group, node, deadline));
        for peer in futures_util::future::join_all(queries).await.into_iter().flatten() {
            if own.term > Term::ZERO && Generation::of(peer.term) > Generation::of(own.term) {
                let reason = Generation::explain_superseded(peer.me);
                return Failure::usage(format!("coordinator {} stops: {reason}", own.me));
            }
        }
        world.clock.sleep_until(deadline).await;
    }
}

fn out_of_touch(own: &Status) -> Vec<NodeId> {
    match own.role {
        Role::Follower { leader: Some(_) } | Role::Stopped => Vec::new(),
        Role::Leader { .. } => {
            let lagging = own.followers.iter().filter(|follower| follower.matched < own.commit);
            lagging.map(|follower| follower.node).collect()
        }
        Role::Follower { leader: None } | Role::Candidate => {
            own.voters.iter().copied().filter(|node| *node != own.me).collect()
        }
    }
}
