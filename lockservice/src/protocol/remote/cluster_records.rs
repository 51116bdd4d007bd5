//! Describes the changes of the registry's records of nodes and keys for the cluster's history. Their
//! paths are no secret, but their data may be.

use world::notes::Topic;

use crate::protocol::{access::registry::components, message::registry::Op};

pub(super) fn describe(op: &Op) -> Option<(Topic, String)> {
    let (Op::Create { path, .. } | Op::Delete { path, .. } | Op::Set { path, .. }) = op;
    let key = match (op, &components(path)[..]) {
        (Op::Create { .. }, ["cluster", "revoked", node]) => {
            return Some((Topic::Node, format!("node {node} was removed or revoked")));
        }
        (Op::Create { .. } | Op::Set { .. }, ["cluster", "ca", _]) => {
            return Some((Topic::Key, "a replacement of the CA has begun or ended".to_owned()));
        }
        (_, ["cluster", "tokens", id]) => format!("join token {id}"),
        (_, ["cluster", "s3-keys", volume, id]) => format!("access key {id} of volume {volume}"),
        _ => return None,
    };
    match op {
        Op::Create { .. } => Some((Topic::Key, format!("{key} was created"))),
        Op::Delete { .. } => Some((Topic::Key, format!("{key} was deleted"))),
        Op::Set { .. } => None,
    }
}
