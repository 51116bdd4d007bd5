//! Loads a group's log and checkpoint when the group is opened.

use raft::Stored;
use wire::NodeId;
use world::World;

use super::runtime::{Runtime, Work};
use crate::{
    config::GroupConfig,
    error::Error,
    storage::{checkpoint::CheckpointStore, log::Recovered},
};

/// The recovered state of a group.
pub(super) struct RecoveredGroup {
    pub(super) stored: Stored,
    /// The initial voters; empty if this node joined later.
    pub(super) voters: Vec<NodeId>,
}

/// Loads a group's stored state and repairs any inconsistency between its log and its checkpoint.
pub(super) async fn recover_group(
    world: &World,
    runtime: &Runtime,
    config: &GroupConfig,
    checkpoints: &CheckpointStore,
) -> Result<RecoveredGroup, Error> {
    let group = config.group;
    let Recovered { mut hard, initial_voters, mut entries } = runtime.take(group)?;
    let store = checkpoints.clone();
    let found = world.blocking(move || store.find()).await;
    let (checkpoint, mut damaged) = match found {
        Ok(checkpoint) => (checkpoint, runtime.damage().map(str::to_owned)),
        Err(error @ Error::Damaged { .. }) if config.has_peers() => {
            checkpoints.quarantine()?;
            (None, Some(error.to_string()))
        }
        Err(error) => return Err(error),
    };
    let mut checkpoint = checkpoint;
    if runtime.damage().is_some() && checkpoint.is_some() {
        // The checkpoint is intact, but the log after it was lost. Discard both.
        checkpoints.quarantine()?;
        checkpoint = None;
    }
    if initial_voters.is_some()
        && checkpoint.is_none()
        && entries.first().is_some_and(|e| e.index.0 > 1)
    {
        damaged = damaged.or_else(|| Some("the checkpoint is missing".to_owned()));
    }
    if let Some(reason) = &damaged {
        if !config.has_peers() {
            return Err(Error::damaged(runtime.dir(), reason.clone()));
        }
        tracing::error!(
            %group,
            reason,
            "group state is corrupt; starting empty and rebuilding from the peers"
        );
        (hard, entries) = (raft::HardState { rebuilding: true, ..hard }, Vec::new());
    }
    let voters = initial_voters.clone().unwrap_or_else(|| config.initial_voters());
    if initial_voters.is_none() && voters.len() != 1 {
        // A first start, a joining node or a wiped node: `bootstrap` finds out which.
        hard.rebuilding = true;
    }
    if initial_voters.is_none() || damaged.is_some() {
        let initial_voters = voters.clone();
        runtime.prepare(group, |reply| Work::Bootstrap(initial_voters, hard, reply)).await?;
    }
    if let Some(covered) = checkpoint.as_ref().map(|checkpoint| checkpoint.last) {
        // A crash between installing a checkpoint and writing the record that resets the log leaves
        // entries that end before the checkpoint or conflict with it.
        let at = entries.iter().find(|entry| entry.index == covered.index);
        let contradicts = at.is_some_and(|entry| entry.term != covered.term);
        let behind = entries.last().is_some_and(|last| last.index < covered.index);
        if contradicts || behind {
            runtime.prepare(group, |reply| Work::Reset(covered, reply)).await?;
            entries.clear();
        }
        runtime.push(group, Work::Cover(covered.index));
    }
    let store = checkpoints.clone();
    let partial = world.blocking(move || store.find_incoming()).await;
    Ok(RecoveredGroup { stored: Stored { hard, checkpoint, partial, entries }, voters })
}
