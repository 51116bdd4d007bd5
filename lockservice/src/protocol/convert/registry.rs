//! Between the generated messages and ours. What came from outside is checked here.

use crate::protocol::{
    convert::{Odd, Read, option_of},
    message::registry::{
        QueryResults, Change, OpResults, OpOutput, ChangeKind, MAX_NODE_DATA_LEN, CreateOptions, Node, Op, Query,
        NodeError, Revision, Scope, Stat, WatchBatch, WatchSpec, QueryKind,
    },
    name::SessionId,
    path::NodePath,
    proto,
    store::MOST_ASKED,
};

pub(crate) fn path_of(text: String) -> Read<NodePath> {
    NodePath::new(text).map_err(|_| Odd("a path of the registry that is none"))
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

fn op_of(op: proto::NodeOp) -> Read<Op> {
    use proto::node_op::Op as P;
    let data = |data: Vec<u8>| {
        if data.len() > MAX_NODE_DATA_LEN { Err(Odd("a node too large")) } else { Ok(data.into()) }
    };
    Ok(match option_of(op.op)? {
        P::Create(create) => Op::Create {
            path: path_of(create.path)?,
            data: data(create.data)?,
            make: CreateOptions { ephemeral: create.ephemeral, sequential: create.sequential },
            version: create.version,
        },
        P::Delete(delete) => Op::Delete { path: path_of(delete.path)?, version: delete.version },
        P::Set(set) => {
            Op::Set { path: path_of(set.path)?, data: data(set.data)?, version: set.version }
        }
    })
}

pub(crate) fn ops_of(ops: Vec<proto::NodeOp>) -> Read<Vec<Op>> {
    if ops.len() > MOST_ASKED {
        return Err(Odd("more changes of the registry than one call may ask for"));
    }
    ops.into_iter().map(op_of).collect()
}

pub(crate) fn stat_to(stat: &Stat) -> proto::NodeStat {
    proto::NodeStat {
        created: stat.created.0,
        changed: stat.changed.0,
        version: stat.version,
        children_version: stat.children_version,
        children: stat.children,
        owner: stat.owner.map_or(0, |owner| owner.0),
    }
}

pub(crate) fn stat_of(stat: Option<proto::NodeStat>) -> Read<Stat> {
    let stat = option_of(stat)?;
    Ok(Stat {
        created: Revision(stat.created),
        changed: Revision(stat.changed),
        version: stat.version,
        children_version: stat.children_version,
        children: stat.children,
        owner: (stat.owner != 0).then_some(SessionId(stat.owner)),
    })
}

fn refusal_to(refusal: NodeError) -> proto::NodeRefusal {
    use proto::RefusalKind as K;
    let (kind, version) = match refusal {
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

fn refusal_of(refusal: proto::NodeRefusal) -> Read<NodeError> {
    use proto::RefusalKind as K;
    Ok(match K::try_from(refusal.kind) {
        Ok(K::NoNode) => NodeError::NoNode,
        Ok(K::NoParent) => NodeError::NoParent,
        Ok(K::Exists) => NodeError::Exists,
        Ok(K::NotEmpty) => NodeError::NotEmpty,
        Ok(K::Version) => NodeError::Version(refusal.version),
        Ok(K::Forbidden) => NodeError::Forbidden,
        Ok(K::TooLarge) => NodeError::TooLarge,
        Ok(K::RefusalUnknown) | Err(_) => return Err(Odd("an unknown refusal")),
    })
}

impl From<&OpResults> for proto::TreeChanged {
    fn from(changed: &OpResults) -> Self {
        use proto::node_result::Result as P;
        let result = |result: &Result<OpOutput, NodeError>| proto::NodeResult {
            result: Some(match result {
                Ok(done) => P::Done(proto::NodeDone {
                    path: done.path.to_string(),
                    stat: Some(stat_to(&done.stat)),
                }),
                Err(refusal) => P::Refused(refusal_to(*refusal)),
            }),
        };
        Self { revision: changed.revision.0, results: changed.results.iter().map(result).collect() }
    }
}

pub(crate) fn changed_of(changed: proto::TreeChanged) -> Read<OpResults> {
    use proto::node_result::Result as P;
    let result = |result: proto::NodeResult| {
        Ok(match option_of(result.result)? {
            P::Done(done) => Ok(OpOutput { path: path_of(done.path)?, stat: stat_of(done.stat)? }),
            P::Refused(refusal) => Err(refusal_of(refusal)?),
        })
    };
    Ok(OpResults {
        revision: Revision(changed.revision),
        results: changed.results.into_iter().map(result).collect::<Read<_>>()?,
    })
}

impl From<&Query> for proto::NodeQuestion {
    fn from(question: &Query) -> Self {
        let what = match question.what {
            QueryKind::Stat => proto::NodeWhat::Stat,
            QueryKind::Data => proto::NodeWhat::Data,
            QueryKind::Children => proto::NodeWhat::Children,
        };
        Self { path: question.path.to_string(), what: what as i32, version: question.version }
    }
}

pub(crate) fn questions_of(questions: Vec<proto::NodeQuestion>) -> Read<Vec<Query>> {
    if questions.len() > MOST_ASKED {
        return Err(Odd("more questions to the registry than one call may ask"));
    }
    let question = |question: proto::NodeQuestion| {
        let what = match proto::NodeWhat::try_from(question.what) {
            Ok(proto::NodeWhat::Stat) => QueryKind::Stat,
            Ok(proto::NodeWhat::Data) => QueryKind::Data,
            Ok(proto::NodeWhat::Children) => QueryKind::Children,
            Err(_) => return Err(Odd("an unknown question")),
        };
        Ok(Query { path: path_of(question.path)?, what, version: question.version })
    };
    questions.into_iter().map(question).collect()
}

impl From<QueryResults> for proto::TreeAnswers {
    fn from(answers: QueryResults) -> Self {
        use proto::node_answer::Answer as P;
        let answer = |answer: Result<Node, NodeError>| proto::NodeAnswer {
            answer: Some(match answer {
                Ok(node) => P::Node(proto::NodeFound {
                    stat: Some(stat_to(&node.stat)),
                    data: node.data.to_vec(),
                    children: node.children,
                }),
                Err(refusal) => P::Refused(refusal_to(refusal)),
            }),
        };
        Self {
            revision: answers.revision.0,
            answers: answers.results.into_iter().map(answer).collect(),
        }
    }
}

pub(crate) fn answers_of(answers: proto::TreeAnswers) -> Read<QueryResults> {
    use proto::node_answer::Answer as P;
    let answer = |answer: proto::NodeAnswer| {
        Ok(match option_of(answer.answer)? {
            P::Node(node) => Ok(Node {
                stat: stat_of(node.stat)?,
                data: node.data.into(),
                children: node.children,
            }),
            P::Refused(refusal) => Err(refusal_of(refusal)?),
        })
    };
    Ok(QueryResults {
        revision: Revision(answers.revision),
        results: answers.answers.into_iter().map(answer).collect::<Read<_>>()?,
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

pub(crate) fn watching_of(watch: proto::WatchTree) -> Read<WatchSpec> {
    let scope = match proto::WatchScope::try_from(watch.scope) {
        Ok(proto::WatchScope::OneNode) => Scope::Node,
        Ok(proto::WatchScope::ItsChildren) => Scope::Children,
        Ok(proto::WatchScope::AllBelow) => Scope::Below,
        Err(_) => return Err(Odd("an unknown scope of a watch")),
    };
    Ok(WatchSpec { path: path_of(watch.path)?, scope, since: watch.since.map(Revision) })
}

impl From<&WatchBatch> for proto::TreeTidings {
    fn from(tidings: &WatchBatch) -> Self {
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
        Self { tide: tidings.tide.0, changes: tidings.changes.iter().map(change).collect() }
    }
}

pub(crate) fn tidings_of(tidings: proto::TreeTidings) -> Read<WatchBatch> {
    let change = |change: proto::NodeChange| {
        let happened = match proto::NodeHappened::try_from(change.happened) {
            Ok(proto::NodeHappened::Created) => ChangeKind::Created,
            Ok(proto::NodeHappened::WasSet) => ChangeKind::Set,
            Ok(proto::NodeHappened::Deleted) => ChangeKind::Deleted,
            Ok(proto::NodeHappened::Resumed) => ChangeKind::Resumed,
            Err(_) => return Err(Odd("an unknown change of a node")),
        };
        let (revision, path) = (Revision(change.revision), path_of(change.path)?);
        Ok(Change { revision, path, happened })
    };
    Ok(WatchBatch {
        tide: Revision(tidings.tide),
        changes: tidings.changes.into_iter().map(change).collect::<Read<_>>()?,
    })
}
