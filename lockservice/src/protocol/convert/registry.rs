//! Protobuf conversions for the registry. Decoding validates paths, sizes and enum values.

use crate::protocol::{
    convert::{DecodeError, Decoded, required},
    message::registry::{
        Change, ChangeKind, CreateOptions, MAX_NODE_DATA_LEN, Node, NodeError, Op, OpOutput,
        OpResults, Query, QueryKind, QueryResults, Revision, Scope, Stat, WatchBatch, WatchSpec,
    },
    name::SessionId,
    path::NodePath,
    proto,
    store::MAX_BATCH_LEN,
};

pub(crate) fn decode_path(text: String) -> Decoded<NodePath> {
    NodePath::new(text).map_err(|_| DecodeError("invalid registry path"))
}

impl From<&Op> for proto::NodeOp {
    fn from(op: &Op) -> Self {
        use proto::node_op::Op as P;
        let op = match op {
            Op::Create { path, data, make, version } => P::Create(proto::NodeCreate {
                path: path.to_string(),
                data: data.to_vec(),
                ephemeral: make.ephemeral,
                sequential: make.sequential,
                version: *version,
            }),
            Op::Delete { path, version } => {
                P::Delete(proto::NodeDelete { path: path.to_string(), version: *version })
            }
            Op::Set { path, data, version } => P::Set(proto::NodeSet {
                path: path.to_string(),
                data: data.to_vec(),
                version: *version,
            }),
        };
        Self { op: Some(op) }
    }
}

fn decode_op(op: proto::NodeOp) -> Decoded<Op> {
    use proto::node_op::Op as P;
    let data = |data: Vec<u8>| {
        if data.len() > MAX_NODE_DATA_LEN {
            Err(DecodeError("node data is too large"))
        } else {
            Ok(data.into())
        }
    };
    Ok(match required(op.op)? {
        P::Create(create) => Op::Create {
            path: decode_path(create.path)?,
            data: data(create.data)?,
            make: CreateOptions { ephemeral: create.ephemeral, sequential: create.sequential },
            version: create.version,
        },
        P::Delete(delete) => {
            Op::Delete { path: decode_path(delete.path)?, version: delete.version }
        }
        P::Set(set) => {
            Op::Set { path: decode_path(set.path)?, data: data(set.data)?, version: set.version }
        }
    })
}

pub(crate) fn decode_ops(ops: Vec<proto::NodeOp>) -> Decoded<Vec<Op>> {
    if ops.len() > MAX_BATCH_LEN {
        return Err(DecodeError("too many registry operations in one call"));
    }
    ops.into_iter().map(decode_op).collect()
}

pub(crate) fn encode_stat(stat: &Stat) -> proto::NodeStat {
    proto::NodeStat {
        created: stat.created.0,
        changed: stat.changed.0,
        version: stat.version,
        children_version: stat.children_version,
        children: stat.children,
        owner: stat.owner.map_or(0, |owner| owner.0),
    }
}

pub(crate) fn decode_stat(stat: Option<proto::NodeStat>) -> Decoded<Stat> {
    let stat = required(stat)?;
    Ok(Stat {
        created: Revision(stat.created),
        changed: Revision(stat.changed),
        version: stat.version,
        children_version: stat.children_version,
        children: stat.children,
        owner: (stat.owner != 0).then_some(SessionId(stat.owner)),
    })
}

fn encode_node_error(error: NodeError) -> proto::NodeRefusal {
    use proto::RefusalKind as K;
    let (kind, version) = match error {
        NodeError::NoNode => (K::NoNode, 0),
        NodeError::NoParent => (K::NoParent, 0),
        NodeError::Exists => (K::Exists, 0),
        NodeError::NotEmpty => (K::NotEmpty, 0),
        NodeError::Version(version) => (K::Version, version),
        NodeError::Forbidden => (K::Forbidden, 0),
        NodeError::TooLarge => (K::TooLarge, 0),
    };
    proto::NodeRefusal { kind: kind as i32, version }
}

fn decode_node_error(error: proto::NodeRefusal) -> Decoded<NodeError> {
    use proto::RefusalKind as K;
    Ok(match K::try_from(error.kind) {
        Ok(K::NoNode) => NodeError::NoNode,
        Ok(K::NoParent) => NodeError::NoParent,
        Ok(K::Exists) => NodeError::Exists,
        Ok(K::NotEmpty) => NodeError::NotEmpty,
        Ok(K::Version) => NodeError::Version(error.version),
        Ok(K::Forbidden) => NodeError::Forbidden,
        Ok(K::TooLarge) => NodeError::TooLarge,
        Ok(K::RefusalUnknown) | Err(_) => return Err(DecodeError("unknown node error")),
    })
}

impl From<&OpResults> for proto::TreeChanged {
    fn from(changed: &OpResults) -> Self {
        use proto::node_result::Result as P;
        let result = |result: &Result<OpOutput, NodeError>| proto::NodeResult {
            result: Some(match result {
                Ok(done) => P::Done(proto::NodeDone {
                    path: done.path.to_string(),
                    stat: Some(encode_stat(&done.stat)),
                }),
                Err(error) => P::Refused(encode_node_error(*error)),
            }),
        };
        Self { revision: changed.revision.0, results: changed.results.iter().map(result).collect() }
    }
}

pub(crate) fn decode_op_results(changed: proto::TreeChanged) -> Decoded<OpResults> {
    use proto::node_result::Result as P;
    let result = |result: proto::NodeResult| {
        Ok(match required(result.result)? {
            P::Done(done) => {
                Ok(OpOutput { path: decode_path(done.path)?, stat: decode_stat(done.stat)? })
            }
            P::Refused(error) => Err(decode_node_error(error)?),
        })
    };
    Ok(OpResults {
        revision: Revision(changed.revision),
        results: changed.results.into_iter().map(result).collect::<Decoded<_>>()?,
    })
}

impl From<&Query> for proto::NodeQuestion {
    fn from(query: &Query) -> Self {
        let what = match query.what {
            QueryKind::Stat => proto::NodeWhat::Stat,
            QueryKind::Data => proto::NodeWhat::Data,
            QueryKind::Children => proto::NodeWhat::Children,
        };
        Self { path: query.path.to_string(), what: what as i32, version: query.version }
    }
}

pub(crate) fn decode_queries(queries: Vec<proto::NodeQuestion>) -> Decoded<Vec<Query>> {
    if queries.len() > MAX_BATCH_LEN {
        return Err(DecodeError("too many registry queries in one call"));
    }
    let query = |query: proto::NodeQuestion| {
        let what = match proto::NodeWhat::try_from(query.what) {
            Ok(proto::NodeWhat::Stat) => QueryKind::Stat,
            Ok(proto::NodeWhat::Data) => QueryKind::Data,
            Ok(proto::NodeWhat::Children) => QueryKind::Children,
            Err(_) => return Err(DecodeError("unknown query kind")),
        };
        Ok(Query { path: decode_path(query.path)?, what, version: query.version })
    };
    queries.into_iter().map(query).collect()
}

impl From<QueryResults> for proto::TreeAnswers {
    fn from(answers: QueryResults) -> Self {
        use proto::node_answer::Answer as P;
        let answer = |answer: Result<Node, NodeError>| proto::NodeAnswer {
            answer: Some(match answer {
                Ok(node) => P::Node(proto::NodeFound {
                    stat: Some(encode_stat(&node.stat)),
                    data: node.data.to_vec(),
                    children: node.children,
                }),
                Err(error) => P::Refused(encode_node_error(error)),
            }),
        };
        Self {
            revision: answers.revision.0,
            answers: answers.results.into_iter().map(answer).collect(),
        }
    }
}

pub(crate) fn decode_query_results(answers: proto::TreeAnswers) -> Decoded<QueryResults> {
    use proto::node_answer::Answer as P;
    let answer = |answer: proto::NodeAnswer| {
        Ok(match required(answer.answer)? {
            P::Node(node) => Ok(Node {
                stat: decode_stat(node.stat)?,
                data: node.data.into(),
                children: node.children,
            }),
            P::Refused(error) => Err(decode_node_error(error)?),
        })
    };
    Ok(QueryResults {
        revision: Revision(answers.revision),
        results: answers.answers.into_iter().map(answer).collect::<Decoded<_>>()?,
    })
}

impl From<&WatchSpec> for proto::WatchTree {
    fn from(watching: &WatchSpec) -> Self {
        let scope = match watching.scope {
            Scope::Node => proto::WatchScope::OneNode,
            Scope::Children => proto::WatchScope::ItsChildren,
            Scope::Below => proto::WatchScope::AllBelow,
        };
        Self {
            path: watching.path.to_string(),
            scope: scope as i32,
            since: watching.since.map(|since| since.0),
            seen: 0,
        }
    }
}

pub(crate) fn decode_watch_spec(watch: proto::WatchTree) -> Decoded<WatchSpec> {
    let scope = match proto::WatchScope::try_from(watch.scope) {
        Ok(proto::WatchScope::OneNode) => Scope::Node,
        Ok(proto::WatchScope::ItsChildren) => Scope::Children,
        Ok(proto::WatchScope::AllBelow) => Scope::Below,
        Err(_) => return Err(DecodeError("unknown watch scope")),
    };
    Ok(WatchSpec { path: decode_path(watch.path)?, scope, since: watch.since.map(Revision) })
}

impl From<&WatchBatch> for proto::TreeTidings {
    fn from(batch: &WatchBatch) -> Self {
        let change = |change: &Change| proto::NodeChange {
            revision: change.revision.0,
            path: change.path.to_string(),
            happened: match change.happened {
                ChangeKind::Created => proto::NodeHappened::Created,
                ChangeKind::Set => proto::NodeHappened::WasSet,
                ChangeKind::Deleted => proto::NodeHappened::Deleted,
                ChangeKind::Resumed => proto::NodeHappened::Resumed,
            } as i32,
        };
        Self { tide: batch.tide.0, changes: batch.changes.iter().map(change).collect() }
    }
}

pub(crate) fn decode_watch_batch(batch: proto::TreeTidings) -> Decoded<WatchBatch> {
    let change = |change: proto::NodeChange| {
        let happened = match proto::NodeHappened::try_from(change.happened) {
            Ok(proto::NodeHappened::Created) => ChangeKind::Created,
            Ok(proto::NodeHappened::WasSet) => ChangeKind::Set,
            Ok(proto::NodeHappened::Deleted) => ChangeKind::Deleted,
            Ok(proto::NodeHappened::Resumed) => ChangeKind::Resumed,
            Err(_) => return Err(DecodeError("unknown change kind")),
        };
        let (revision, path) = (Revision(change.revision), decode_path(change.path)?);
        Ok(Change { revision, path, happened })
    };
    Ok(WatchBatch {
        tide: Revision(batch.tide),
        changes: batch.changes.into_iter().map(change).collect::<Decoded<_>>()?,
    })
}
