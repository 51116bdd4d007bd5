//! Registry operations, queries, results and watch notifications.

use bytes::Bytes;

use crate::protocol::{name::SessionId, path::NodePath};

/// The maximum size of one node's data, in bytes.
pub(crate) const MAX_NODE_DATA_LEN: usize = 256 << 10;

/// A position in the registry's history: the number of changes so far. A client sends the highest
/// revision it has seen, so that no server returns older state.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Revision(pub u64);

/// Options for creating a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct CreateOptions {
    /// Deletes the node when the creating session ends. An ephemeral node cannot have children.
    pub ephemeral: bool,
    /// Appends an increasing sequence number of at least ten digits to the name.
    pub sequential: bool,
}

/// A write operation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Op {
    /// Creates a node.
    Create {
        /// The path, without the suffix of a sequential node.
        path: NodePath,
        /// The data, at most `Tree::MAX_DATA_LEN` bytes.
        data: Bytes,
        /// The kind of node to create.
        make: CreateOptions,
        /// If set, the parent's expected [`Stat::children_version`].
        version: Option<u64>,
    },
    /// Deletes a node that has no children.
    Delete {
        /// The node.
        path: NodePath,
        /// If set, the expected version.
        version: Option<u64>,
    },
    /// Replaces a node's data.
    Set {
        /// The node.
        path: NodePath,
        /// The new data.
        data: Bytes,
        /// If set, the expected version.
        version: Option<u64>,
    },
}

/// A node's metadata.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Stat {
    /// The revision that created the node.
    pub created: Revision,
    /// The revision that last changed the data.
    pub changed: Revision,
    /// The number of data changes.
    pub version: u64,
    /// The number of child creations and deletions.
    pub children_version: u64,
    /// The number of children.
    pub children: u64,
    /// The session that owns the node, if the node is ephemeral.
    pub owner: Option<SessionId>,
}

/// What a query returns.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum QueryKind {
    /// Only the [`Stat`].
    Stat,
    /// The [`Stat`] and the data.
    Data,
    /// The [`Stat`] and the names of the children.
    Children,
}

/// A read of one node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Query {
    /// The node.
    pub path: NodePath,
    /// What to return.
    pub what: QueryKind,
    /// If set, the expected version.
    pub version: Option<u64>,
}

/// The result of a successful [`Query`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Node {
    /// The metadata.
    pub stat: Stat,
    /// The data. Empty unless requested.
    pub data: Bytes,
    /// The sorted names of the children. Empty unless requested.
    pub children: Vec<String>,
}

/// The result of a successful [`Op`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OpOutput {
    /// The path, including the suffix of a sequential node.
    pub path: NodePath,
    /// The metadata after the operation, or before it for a delete.
    pub stat: Stat,
}

/// Why an operation or query on a node failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum NodeError {
    /// There is no such node.
    #[error("there is no such node")]
    NoNode,
    /// The parent node does not exist.
    #[error("the parent node does not exist; create it first")]
    NoParent,
    /// The node already exists.
    #[error("the node already exists")]
    Exists,
    /// The node has children.
    #[error("the node has children; delete them first")]
    NotEmpty,
    /// The expected version does not match this, the actual version.
    #[error("the node has version {0}; read it again")]
    Version(u64),
    /// Ephemeral nodes cannot have children, and the root cannot be deleted. In a secured cluster,
    /// an ephemeral node is changed only from the machine that created it.
    #[error("operation not permitted on this node")]
    Forbidden,
    /// The node or the whole registry would exceed its size limit.
    #[error("the node is too large or the registry is full")]
    TooLarge,
}

/// Which changes a watch reports.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scope {
    /// Creation, update and deletion of the node.
    Node,
    /// Creation and deletion of the node and its direct children.
    Children,
    /// Every change in the subtree, including its root.
    Below,
}

/// The kind of a [`Change`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ChangeKind {
    /// The node was created.
    Created,
    /// The node's data was replaced.
    Set,
    /// The node was deleted.
    Deleted,
    /// The watch may have missed changes, for example while disconnected. Read the state again.
    Resumed,
}

/// A change that a watch reports.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Change {
    /// The revision of the change.
    pub revision: Revision,
    /// The changed node.
    pub path: NodePath,
    /// The kind of change.
    pub happened: ChangeKind,
}

/// The parameters of a watch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WatchSpec {
    /// The watched node.
    pub path: NodePath,
    /// Which changes to report.
    pub scope: Scope,
    /// When resuming a watch: the revision up to which all changes were received.
    pub since: Option<Revision>,
}

impl WatchSpec {
    /// Whether the watch reports `change`.
    #[must_use]
    pub fn matches(&self, change: &Change) -> bool {
        match self.scope {
            Scope::Node => change.path == self.path,
            Scope::Below => self.path.contains(&change.path),
            Scope::Children => match change.happened {
                ChangeKind::Set => false,
                ChangeKind::Deleted | ChangeKind::Created | ChangeKind::Resumed => {
                    change.path == self.path || change.path.parent().as_ref() == Some(&self.path)
                }
            },
        }
    }
}

/// One message of a watch stream.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WatchBatch {
    /// The matching changes, in order.
    pub changes: Vec<Change>,
    /// The revision up to which all matching changes have been delivered.
    pub tide: Revision,
}

/// The results of a batch of operations.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OpResults {
    /// The registry's revision after the batch.
    pub revision: Revision,
    /// One result per operation.
    pub results: Vec<Result<OpOutput, NodeError>>,
}

/// The results of a batch of queries.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct QueryResults {
    /// The revision that was read.
    pub revision: Revision,
    /// One result per query.
    pub results: Vec<Result<Node, NodeError>>,
}
