//! The sequential specification of the file system, for the linearizability checks.
//!
//! The tree is divided into independent registers: each directory entry, each sector of a file, and
//! each file's size. Every result must match the register's value at some instant between the call
//! and its return, on any mount.
//!
//! A client that dies loses what it has not made durable. So a register also tracks the values to
//! which the death of its last writer can revert it: those since that writer's last sync (F1). The
//! set is empty once another client has changed the register, because a lock moves only after
//! write-back. A read may use a loan, and makes nothing durable before the reader syncs.
//! [`super::check`] maps failures to invariants.

use std::collections::BTreeSet;

use crate::linearizability::Model;

/// The bits of a name in the history that hold the client's number. The others count how often the
/// client has reconnected after a loss: for the checks, it has then died and been replaced.
pub(super) const CLIENT_BITS: u32 = 32;

/// The client that has the name `name` in the history.
pub(super) const fn client_of(name: u64) -> u64 {
    name % (1 << CLIENT_BITS)
}

/// A file, identified by inode number and generation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(super) struct File {
    pub(super) ino: u64,
    pub(super) generation: u64,
}

impl File {
    pub(super) const fn of(attributes: &fs::Attributes) -> Self {
        Self { ino: attributes.ino.0, generation: attributes.generation }
    }
}

/// An independently checked part of the file system.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Register {
    /// A directory entry: the directory's inode number and the name's number.
    Name(u64, u64),
    /// A sector of a file.
    Sector(File, u64),
    /// The size of a file, in sectors.
    Size(File),
}

/// The value of a register.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Value {
    /// The name does not exist.
    Absent,
    /// The name refers to this file.
    File(File),
    /// A sector's content, which is initially zero, or a file's size in sectors.
    Number(u64),
}

/// A client's write to, or observation of, a register.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Access {
    /// Sets the value.
    Write(Value),
    /// Makes the name refer to a file that the client does not know.
    WriteAnyFile,
    /// Raises the file's size to at least this many sectors.
    Grow(u64),
    /// Appends one sector to a file of exactly this many sectors.
    Extend(u64),
    /// Removes an existing name.
    Remove,
    /// Observes this value.
    Read(Value),
    /// Observes that the name exists.
    ReadAnyFile,
    /// Makes the client's earlier changes durable.
    Sync,
    /// Makes the changes of all clients durable.
    SyncFile,
    /// Makes the client's earlier changes durable, and the last change if the client has seen it.
    SyncName,
    /// The client dies and may lose any suffix of its changes that are not durable.
    Die,
}
/// The accesses of one operation.
pub(super) type Accesses = Vec<(Register, Access)>;

/// An access, with its client and register.
#[derive(Clone, Copy, Debug)]
pub(super) struct RegisterOp {
    pub(super) client: u64,
    pub(super) register: Register,
    pub(super) access: Access,
}

/// The values that a register may have: one of `values` or, if `any_file`, any file.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Candidates {
    values: BTreeSet<Value>,
    any_file: bool,
}

impl Candidates {
    fn one(value: Value) -> Self {
        Self { values: BTreeSet::from([value]), any_file: false }
    }

    pub(super) fn contains(&self, value: Value) -> bool {
        self.values.contains(&value)
    }

    /// Keeps the values that match an observation. Returns `None` if none does.
    fn matching(&self, seen: impl Fn(&Value) -> bool) -> Option<Self> {
        let values: BTreeSet<Value> = self.values.iter().copied().filter(seen).collect();
        (!values.is_empty()).then_some(Self { values, any_file: false })
    }

    /// Keeps the values that are files. Returns `None` if none is.
    pub(super) fn files(&self) -> Option<Self> {
        let values = self.values.iter().copied().filter(|value| *value != Value::Absent);
        let files = Self { values: values.collect(), any_file: self.any_file };
        files.can_be_a_file().then_some(files)
    }

    fn can_be_a_file(&self) -> bool {
        self.any_file || self.values.iter().any(|value| matches!(value, Value::File(_)))
    }

    fn after(&self, access: Access) -> Option<Self> {
        match access {
            Access::Write(value) => Some(Self::one(value)),
            Access::WriteAnyFile => Some(Self { values: BTreeSet::new(), any_file: true }),
            Access::Read(value @ Value::File(_)) if self.any_file => Some(Self::one(value)),
            Access::Read(value) => self.matching(|other| *other == value),
            Access::ReadAnyFile => self.files(),
            Access::Remove => self.can_be_a_file().then(|| Self::one(Value::Absent)),
            Access::Grow(least) => {
                let grown = self.values.iter().map(|value| match value {
                    Value::Number(size) => Value::Number(*size.max(&least)),
                    other => *other,
                });
                Some(Self { values: grown.collect(), any_file: false })
            }
            Access::Extend(from) => self
                .matching(|other| *other == Value::Number(from))
                .map(|_| Self::one(Value::Number(from + 1))),
            Access::Sync | Access::SyncFile | Access::SyncName | Access::Die => Some(self.clone()),
        }
    }

    fn or(mut self, other: &Self) -> Self {
        self.values.extend(&other.values);
        self.any_file |= other.any_file;
        self
    }
}

/// The state of a register.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct State {
    now: Candidates,
    /// The last writer, while its change may not be durable.
    writer: Option<u64>,
    /// The earlier values to which the writer's death can revert, back to the durable one.
    before: Option<Candidates>,
    /// The other clients that have seen the last change, while it may not be durable.
    readers: BTreeSet<u64>,
    /// Clients that have died. They cannot make further accesses or syncs.
    dead: BTreeSet<u64>,
}

impl State {
    /// Returns the values that the register may have now.
    pub(super) fn candidates(&self) -> &Candidates {
        &self.now
    }

    /// Narrows the current value, using knowledge from another register.
    pub(super) fn narrow(&mut self, candidates: Candidates) {
        self.now = candidates;
    }
}

/// The model of a directory tree.
pub(super) struct TreeModel {
    /// Whether a sync protects earlier changes from the writer's death.
    pub(super) syncs: bool,
}

impl Model for TreeModel {
    type Key = Register;
    type State = State;
    type Input = RegisterOp;
    type Output = ();

    fn key(&self, op: &RegisterOp) -> Register {
        op.register
    }

    fn initial(&self, register: &Register) -> State {
        let value = match register {
            Register::Name(..) => Value::Absent,
            Register::Sector(..) | Register::Size(_) => Value::Number(0),
        };
        let (readers, dead) = (BTreeSet::new(), BTreeSet::new());
        State { now: Candidates::one(value), writer: None, before: None, readers, dead }
    }

    fn step(&self, state: &State, op: &RegisterOp, _: Option<&()>) -> Option<State> {
        if state.dead.contains(&op.client) {
            return None;
        }
        let mut next = state.clone();
        let is_writer = state.writer == Some(op.client);
        if op.access == Access::Die {
            next.dead.insert(op.client);
        }
        let is_synced = match op.access {
            Access::Sync => is_writer,
            Access::SyncName => is_writer || state.readers.contains(&op.client),
            access => access == Access::SyncFile,
        };
        match op.access {
            _ if is_synced && self.syncs => next.before = None,
            Access::Die if is_writer => {
                if let Some(older) = next.before.take() {
                    next.now = next.now.or(&older);
                }
                next.writer = None;
            }
            Access::Sync | Access::SyncFile | Access::SyncName | Access::Die => {}
            Access::Read(_) | Access::ReadAnyFile => {
                next.now = state.now.after(op.access)?;
                if !is_writer && self.syncs {
                    next.readers.insert(op.client);
                }
            }
            access => {
                next.now = state.now.after(access)?;
                let older = next.before.take().filter(|_| is_writer);
                next.writer = Some(op.client);
                next.readers.clear();
                next.before = Some(match older {
                    Some(older) => older.or(&state.now),
                    None => state.now.clone(),
                });
            }
        }
        if next.before.is_none() {
            next.readers.clear();
        }
        Some(next)
    }

    fn observes(&self, _: &RegisterOp, (): &()) -> bool {
        // Even a read changes the values to which a death can revert.
        false
    }
}

#[cfg(test)]
mod tests;
