//! A group's replicated state: the state machine, client sessions, addresses and active version.
//! Defines how entries change that state, and how a checkpoint encodes it.

use std::{
    collections::BTreeMap,
    io::{self, Read, Write},
    sync::{Arc, atomic::AtomicBool},
};

use bytes::Bytes;
use raft::{Checkpoint, Configuration, Entry, Payload, Position};
use wire::{NodeId, Version, Versions};

use super::command::Command;
use crate::{
    error::Error,
    machine::{Damaged, StateMachine},
    membership,
    session::Sessions,
    storage::checkpoint::CheckpointStore,
};

/// The maximum size of the session table and of the address table in a checkpoint.
const MAX_TABLE_BYTES: u64 = 256 << 20;

/// The result of a command.
pub(super) type Outcome = Result<Bytes, Error>;

/// The hosted state machine, the tables that are replicated with it, and the apply position.
pub(crate) struct ReplicatedState<M> {
    pub(crate) machine: M,
    pub(crate) sessions: Sessions,
    /// The replicated addresses of the group's nodes.
    pub(crate) addresses: BTreeMap<NodeId, String>,
    /// The group's active version.
    pub(crate) version: Version,
    /// The versions that this node supports.
    versions: Versions,
    /// The configuration as of `applied`.
    pub(super) configuration: Arc<Configuration>,
    pub(crate) applied: Position,
    /// Entries applied since the last checkpoint.
    pub(super) entries: u64,
    /// Command bytes applied since the last checkpoint.
    pub(super) bytes: usize,
    /// Set while a checkpoint is being written. Only one is written at a time.
    pub(super) writing: Arc<AtomicBool>,
    /// The next step is a restore, which only a blocking thread may run.
    pub(super) restoring: bool,
}

impl<M> ReplicatedState<M> {
    pub(crate) fn new(machine: M, configuration: Configuration, versions: Versions) -> Self {
        Self {
            machine,
            sessions: Sessions::default(),
            addresses: BTreeMap::new(),
            version: versions.of_files().oldest,
            versions,
            configuration: Arc::new(configuration),
            applied: Position::default(),
            entries: 0,
            bytes: 0,
            writing: Arc::default(),
            restoring: false,
        }
    }
}

impl<M: StateMachine> ReplicatedState<M> {
    /// Replaces all state with that of the current checkpoint.
    pub(crate) fn restore(
        &mut self,
        checkpoint: &Checkpoint,
        checkpoints: &CheckpointStore,
    ) -> Result<(), Damaged> {
        let mut from =
            checkpoints.read().ok_or_else(|| Damaged("the checkpoint is missing".to_owned()))?;
        let mut version = [0; 2];
        from.read_exact(&mut version)?;
        self.upgrade(Version(u16::from_le_bytes(version))).map_err(Damaged)?;
        let sessions = read_table(&mut from)?;
        self.sessions = Sessions::decode(sessions).map_err(|reason| Damaged(reason.to_owned()))?;
        self.addresses = membership::decode_addresses(read_table(&mut from)?)
            .ok_or_else(|| Damaged("the address table is invalid".to_owned()))?;
        self.machine.restore(&mut from)?;
        self.applied = checkpoint.last;
        self.configuration = checkpoint.configuration.clone();
        (self.entries, self.bytes) = (0, 0);
        Ok(())
    }

    /// Raises the group's active version. Fails if this node does not support `version`.
    fn upgrade(&mut self, version: Version) -> Result<(), String> {
        if version > self.versions.newest {
            let refusal = self.versions.explain_unsupported(version);
            return Err(format!("the group was upgraded to a newer release: {refusal}"));
        }
        self.version = self.version.max(version);
        Ok(())
    }

    /// Applies an entry. Returns the result if the entry is a command.
    pub(super) fn apply(&mut self, entry: &Entry) -> Result<Option<Outcome>, Error> {
        self.applied = entry.position();
        self.entries += 1;
        let command = match &entry.payload {
            Payload::Noop => return Ok(None),
            Payload::Configuration(configuration) => {
                self.configuration = configuration.clone();
                return Ok(None);
            }
            Payload::Command(command) => command.clone(),
        };
        self.bytes += command.len();
        let index = entry.index;
        let unknown = || {
            Error::Refused(format!(
                "entry {index} of the log is of an unknown kind: run the release that wrote it"
            ))
        };
        let command = Command::decode(command).ok_or_else(unknown)?;
        let Self { machine, sessions, .. } = self;
        let mut is_known = true;
        let mut apply = |command: &[u8]| {
            machine.apply(index, command).inspect_err(|_| is_known = false).unwrap_or_default()
        };
        let outcome = match command {
            Command::Plain(command) => Ok(apply(&command)),
            Command::Enrol(stamp) => {
                let client = sessions.enrol(index, stamp);
                Ok(Bytes::copy_from_slice(&client.0.to_le_bytes()))
            }
            Command::Call(stamp, caller, command) => {
                sessions.call(index, stamp, caller, || apply(&command))
            }
            Command::SetAddresses(addresses) => {
                self.addresses = addresses;
                Ok(Bytes::new())
            }
            Command::Upgrade(version) => {
                self.upgrade(version).map_err(Error::Refused)?;
                Ok(Bytes::new())
            }
        };
        if is_known { Ok(Some(outcome)) } else { Err(unknown()) }
    }

    /// Captures the state, and returns a function that encodes it as a checkpoint.
    pub(super) fn capture(&self) -> impl FnOnce(&mut dyn Write) -> io::Result<()> + Send + use<M> {
        let (sessions, addresses) = (self.sessions.clone(), self.addresses.clone());
        let version = self.version;
        let image = self.machine.checkpoint();
        move |out| {
            out.write_all(&version.0.to_le_bytes())?;
            for table in [sessions.encode(), membership::encode_addresses(&addresses)] {
                out.write_all(&(table.len() as u64).to_le_bytes())?;
                out.write_all(&table)?;
            }
            image.write(out)
        }
    }
}

/// Reads a length-prefixed table.
fn read_table(from: &mut dyn Read) -> Result<Bytes, Damaged> {
    let mut length = [0; 8];
    from.read_exact(&mut length)?;
    let length = u64::from_le_bytes(length);
    let mut bytes = Vec::new();
    from.take(length.min(MAX_TABLE_BYTES)).read_to_end(&mut bytes)?;
    if bytes.len() as u64 == length {
        Ok(bytes.into())
    } else {
        Err(Damaged("the checkpoint is truncated".into()))
    }
}
