//! Reads and creates the files of a node that is not running, for disaster recovery. All calls
//! block, and the caller must keep other processes out of the directory.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
};

use raft::{Configuration, Entry, HardState, Index, Position};
use wire::{Identity, NodeId};
use world::{Disk, World};

use super::{generation::Generation, state::ReplicatedState};
use crate::{
    config::{GroupId, member},
    error::Error,
    machine::StateMachine,
    storage::{
        checkpoint::CheckpointStore,
        log::{Log, Owner},
    },
};

fn owner(me: Identity) -> Owner {
    Owner { cluster: me.cluster, node: me.node, versions: me.versions }
}

/// The log and the checkpoints of a stopped node.
pub struct StoredLog {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    owner: Owner,
    entries: BTreeMap<GroupId, Vec<Entry>>,
}

/// A group's state at the end of one node's log.
pub struct Replayed<M> {
    /// The state machine.
    pub machine: M,
    /// The last entry; zero if the node has no state of the group.
    pub last: Position,
    /// The addresses of the members, if the membership has ever changed.
    pub addresses: BTreeMap<NodeId, String>,
}

impl StoredLog {
    /// Reads the log of node `me` in `dir`.
    ///
    /// # Errors
    /// If the log is unreadable, corrupt, or another node's.
    pub fn open(world: &World, me: Identity, dir: &Path) -> Result<Self, Error> {
        let entries = Log::read(world.disk.as_ref(), dir, owner(me))?;
        Ok(Self { disk: world.disk.clone(), dir: dir.to_owned(), owner: owner(me), entries })
    }

    /// Applies the group's checkpoint and all later entries to `machine`. Those entries may include
    /// uncommitted ones, and the group may have committed others.
    ///
    /// # Errors
    /// If the checkpoint is corrupt or missing, or an entry is of another release.
    pub fn replay<M: StateMachine>(
        &self,
        group: GroupId,
        machine: M,
    ) -> Result<Replayed<M>, Error> {
        let checkpoints = CheckpointStore::new(&self.disk, &self.dir, self.owner, group);
        let damaged = |reason: String| Error::damaged(&checkpoints.path("checkpoint"), reason);
        let mut state =
            ReplicatedState::new(machine, Configuration::default(), self.owner.versions);
        if let Some(checkpoint) = checkpoints.find()? {
            state.restore(&checkpoint, &checkpoints).map_err(|error| damaged(error.to_string()))?;
        }
        let covered = state.applied;
        for entry in self.entries.get(&group).into_iter().flatten() {
            if entry.index == covered.index && entry.term != covered.term {
                // The node stopped while it replaced its log with a received checkpoint.
                break;
            }
            if entry.index == state.applied.index.next() {
                state.apply(entry)?;
            } else if entry.index > state.applied.index {
                return Err(damaged("it is missing or older than the log".to_owned()));
            }
        }
        Ok(Replayed { machine: state.machine, last: state.applied, addresses: state.addresses })
    }
}

/// The files of a node whose groups start a new generation.
pub struct NewLog {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    owner: Owner,
    log: Log,
    first: Position,
    voters: BTreeMap<NodeId, String>,
}

impl NewLog {
    /// Creates the log of node `me` in the new directory `dir`. Every group starts after index
    /// `first` of `generation`, with `voters` at their addresses. Each voter needs the same groups
    /// and states.
    ///
    /// # Errors
    /// If `dir` exists or cannot be written.
    pub fn create(
        world: &World,
        me: Identity,
        dir: &Path,
        (generation, first): (Generation, Index),
        voters: BTreeMap<NodeId, String>,
    ) -> Result<Self, Error> {
        let disk = world.disk.clone();
        if disk.exists(dir) {
            return Err(Error::Refused(format!("{} exists already", dir.display())));
        }
        disk.create_dir_all(dir).map_err(|error| Error::file(dir, &error))?;
        let (log, _) = Log::open(&disk, dir, owner(me))?;
        let first = Position { index: first, term: generation.first_term() };
        Ok(Self { disk, dir: dir.to_owned(), owner: owner(me), log, first, voters })
    }

    /// Durably adds a group whose state is `machine`.
    ///
    /// # Errors
    /// If a file cannot be written.
    pub fn add_group<M: StateMachine>(&mut self, group: GroupId, machine: M) -> Result<(), Error> {
        let voters: Vec<NodeId> = self.voters.keys().copied().collect();
        let configuration = Configuration::of(voters.iter().copied().map(member).collect());
        let mut state = ReplicatedState::new(machine, configuration, self.owner.versions);
        // The state may need the newest version, and no older node is a member.
        (state.version, state.addresses) = (self.owner.versions.newest, self.voters.clone());
        let checkpoints = CheckpointStore::new(&self.disk, &self.dir, self.owner, group);
        checkpoints.create(self.first, state.configuration.clone(), state.capture())?;
        self.log.bootstrap(
            group,
            voters,
            HardState { term: self.first.term, ..HardState::default() },
        )?;
        self.log.reset(group, self.first)
    }
}
