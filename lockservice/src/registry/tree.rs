//! The registry's state: a pure, deterministic tree of versioned nodes.
//!
//! As in ZooKeeper (Hunt et al., ATC'10), changes are atomic and totally ordered. Each has a
//! [`Revision`].

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::protocol::{
    message::registry::{
        Change, ChangeKind, CreateOptions, MAX_NODE_DATA_LEN, Node, NodeError, Op, OpOutput, Query,
        QueryKind, Revision, Stat,
    },
    name::SessionId,
    path::NodePath,
};

/// One node.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Row {
    pub(super) data: Bytes,
    pub(super) stat: Stat,
    /// The number of the next sequential child.
    pub(super) next: u64,
    pub(super) children: BTreeSet<String>,
}

/// All nodes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Tree {
    pub(super) revision: Revision,
    pub(super) rows: BTreeMap<NodePath, Row>,
    /// The ephemeral nodes of each session.
    owned: BTreeMap<SessionId, BTreeSet<NodePath>>,
    /// The total size of all paths and data.
    bytes: usize,
    /// Whether changes are recorded for watches on this replica. Not replicated.
    recording: bool,
    /// The changes recorded since the last [`Tree::drain`]. Not replicated.
    changes: Vec<Change>,
}

impl Default for Tree {
    fn default() -> Self {
        Self {
            revision: Revision::default(),
            rows: BTreeMap::from([(NodePath::root(), Row::default())]),
            owned: BTreeMap::new(),
            bytes: 0,
            recording: false,
            changes: Vec::new(),
        }
    }
}

fn check_version(version: Option<u64>, found: u64) -> Result<(), NodeError> {
    match version {
        Some(version) if version != found => Err(NodeError::Version(found)),
        Some(_) | None => Ok(()),
    }
}

impl Tree {
    /// The maximum size of one node's data, in bytes.
    pub(crate) const MAX_DATA_LEN: usize = MAX_NODE_DATA_LEN;
    /// The maximum number of nodes.
    pub(crate) const MAX_NODES: usize = 1_000_000;
    /// The maximum total size of all paths and data, in bytes.
    pub(crate) const MAX_TOTAL_BYTES: usize = 256 << 20;

    /// The current revision.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Continues the revisions at `revision`, unless they are higher already.
    pub(crate) fn raise_revision(&mut self, revision: Revision) {
        self.revision = self.revision.max(revision);
    }

    /// Applies `op` atomically on behalf of `session`.
    ///
    /// # Errors
    /// If a precondition or a size limit fails. The tree is then unchanged.
    pub fn change(&mut self, session: SessionId, op: &Op) -> Result<OpOutput, NodeError> {
        match op {
            Op::Create { path, data, make, version } => {
                self.create(session, path, data, *make, *version)
            }
            Op::Delete { path, version } => self.delete(path, *version),
            Op::Set { path, data, version } => self.set(path, data, *version),
        }
    }

    /// Reads a node.
    ///
    /// # Errors
    /// If the node does not exist or has a different version than expected.
    pub fn read(&self, query: &Query) -> Result<Node, NodeError> {
        let row = self.rows.get(&query.path).ok_or(NodeError::NoNode)?;
        check_version(query.version, row.stat.version)?;
        Ok(Node {
            stat: row.stat,
            data: if query.what == QueryKind::Data { row.data.clone() } else { Bytes::new() },
            children: match query.what {
                QueryKind::Children => row.children.iter().cloned().collect(),
                QueryKind::Stat | QueryKind::Data => Vec::new(),
            },
        })
    }

    /// Deletes the ephemeral nodes of `session`.
    pub(crate) fn remove_ephemeral_nodes(&mut self, session: SessionId) {
        for path in self.owned.remove(&session).unwrap_or_default() {
            self.remove_row(&path);
        }
    }

    /// Starts recording changes for [`Tree::drain`].
    pub(crate) fn start_recording(&mut self) {
        self.recording = true;
    }

    /// Stops recording, and discards the recorded changes.
    pub(crate) fn stop_recording(&mut self) {
        self.recording = false;
        self.changes.clear();
    }

    /// Whether changes have been recorded without a gap since [`Tree::start_recording`].
    #[must_use]
    pub(crate) fn is_recording(&self) -> bool {
        self.recording
    }

    /// Takes the changes since the last call.
    pub fn drain(&mut self) -> Vec<Change> {
        std::mem::take(&mut self.changes)
    }

    fn record(&mut self, path: &NodePath, happened: ChangeKind) {
        if self.recording {
            let change = Change { revision: self.revision, path: path.clone(), happened };
            self.changes.push(change);
        }
    }

    fn create(
        &mut self,
        session: SessionId,
        path: &NodePath,
        data: &Bytes,
        make: CreateOptions,
        version: Option<u64>,
    ) -> Result<OpOutput, NodeError> {
        let Some(parent_path) = path.parent() else { return Err(NodeError::Exists) };
        let parent = self.rows.get(&parent_path).ok_or(NodeError::NoParent)?;
        check_version(version, parent.stat.children_version)?;
        if parent.stat.owner.is_some() {
            return Err(NodeError::Forbidden);
        }
        let path = if make.sequential {
            let numbered = format!("{}{:010}", path.name(), parent.next);
            parent_path.child(&numbered).map_err(|_| NodeError::TooLarge)?
        } else {
            path.clone()
        };
        if self.rows.contains_key(&path) {
            return Err(NodeError::Exists);
        }
        let size = path.as_str().len() + data.len();
        if data.len() > Self::MAX_DATA_LEN
            || self.rows.len() >= Self::MAX_NODES
            || self.bytes + size > Self::MAX_TOTAL_BYTES
        {
            return Err(NodeError::TooLarge);
        }
        self.revision.0 += 1;
        let owner = make.ephemeral.then_some(session);
        let stat =
            Stat { created: self.revision, changed: self.revision, owner, ..Stat::default() };
        let row = Row { data: data.clone(), stat, ..Row::default() };
        self.insert_row(&path, row);
        if let Some(parent) = self.rows.get_mut(&parent_path) {
            parent.stat.children_version += 1;
            parent.next += u64::from(make.sequential);
        }
        self.record(&path, ChangeKind::Created);
        Ok(OpOutput { path, stat })
    }

    fn delete(&mut self, path: &NodePath, version: Option<u64>) -> Result<OpOutput, NodeError> {
        let row = self.rows.get(path).ok_or(NodeError::NoNode)?;
        check_version(version, row.stat.version)?;
        if path.parent().is_none() {
            return Err(NodeError::Forbidden);
        }
        if !row.children.is_empty() {
            return Err(NodeError::NotEmpty);
        }
        let stat = row.stat;
        if let Some(owned) = stat.owner.and_then(|owner| self.owned.get_mut(&owner)) {
            owned.remove(path);
        }
        self.remove_row(path);
        Ok(OpOutput { path: path.clone(), stat })
    }

    fn set(
        &mut self,
        path: &NodePath,
        data: &Bytes,
        version: Option<u64>,
    ) -> Result<OpOutput, NodeError> {
        let row = self.rows.get_mut(path).ok_or(NodeError::NoNode)?;
        check_version(version, row.stat.version)?;
        let bytes = self.bytes - row.data.len() + data.len();
        if data.len() > Self::MAX_DATA_LEN || bytes > Self::MAX_TOTAL_BYTES {
            return Err(NodeError::TooLarge);
        }
        self.bytes = bytes;
        self.revision.0 += 1;
        row.data = data.clone();
        row.stat.version += 1;
        row.stat.changed = self.revision;
        let stat = row.stat;
        self.record(path, ChangeKind::Set);
        Ok(OpOutput { path: path.clone(), stat })
    }

    /// Inserts a new node. Its parent must exist.
    pub(super) fn insert_row(&mut self, path: &NodePath, row: Row) {
        self.bytes += path.as_str().len() + row.data.len();
        if let Some(owner) = row.stat.owner {
            self.owned.entry(owner).or_default().insert(path.clone());
        }
        if let Some(parent) = path.parent().and_then(|parent_path| self.rows.get_mut(&parent_path))
        {
            parent.children.insert(path.name().to_owned());
            parent.stat.children = parent.children.len() as u64;
        }
        self.rows.insert(path.clone(), row);
    }

    fn remove_row(&mut self, path: &NodePath) {
        let Some(row) = self.rows.remove(path) else { return };
        self.bytes -= path.as_str().len() + row.data.len();
        self.revision.0 += 1;
        if let Some(parent) = path.parent().and_then(|parent_path| self.rows.get_mut(&parent_path))
        {
            parent.children.remove(path.name());
            parent.stat.children = parent.children.len() as u64;
            parent.stat.children_version += 1;
        }
        self.record(path, ChangeKind::Deleted);
    }

    /// Checks the tree's invariants.
    ///
    /// # Errors
    /// Describes the first violation.
    pub fn check(&self, is_live: impl Fn(SessionId) -> bool) -> Result<(), String> {
        let mut owned = 0;
        for (path, row) in &self.rows {
            let parent_path = path.parent();
            if let Some(parent_path) = &parent_path
                && !self.rows.get(parent_path).is_some_and(|p| p.children.contains(path.name()))
            {
                return Err(format!("{path} is not among the children of {parent_path}"));
            }
            for child in &row.children {
                if !path.child(child).is_ok_and(|child| self.rows.contains_key(&child)) {
                    return Err(format!("{path} lists a missing child {child}"));
                }
            }
            if row.stat.children != row.children.len() as u64 || row.stat.changed > self.revision {
                return Err(format!("the stat of {path} is wrong: {:?}", row.stat));
            }
            if let Some(owner) = row.stat.owner {
                owned += 1;
                if !is_live(owner) || !row.children.is_empty() {
                    return Err(format!(
                        "ephemeral node {path} of {owner:?} has children or a dead owner"
                    ));
                }
            }
        }
        if owned != self.owned.values().map(BTreeSet::len).sum::<usize>() {
            return Err("the index of ephemeral nodes does not match the tree".to_owned());
        }
        Ok(())
    }
}
