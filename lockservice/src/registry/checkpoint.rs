//! Converts the registry tree to and from its part of a lock table checkpoint.

use super::tree::{Row, Tree};
use crate::protocol::{
    convert::{
        DecodeError, Decoded,
        registry::{decode_path, decode_stat, encode_stat},
    },
    message::registry::{Revision, Stat},
    path::NodePath,
    proto,
};

impl From<&Tree> for proto::TreeState {
    fn from(tree: &Tree) -> Self {
        let row = |(path, row): (&NodePath, &Row)| proto::NodeRow {
            path: path.to_string(),
            data: row.data.to_vec(),
            stat: Some(encode_stat(&row.stat)),
            next: row.next,
        };
        Self { revision: tree.revision.0, rows: tree.rows.iter().map(row).collect() }
    }
}

/// Rebuilds the tree from a checkpoint.
pub(crate) fn decode_tree(state: proto::TreeState) -> Decoded<Tree> {
    let mut tree = Tree::default();
    tree.revision = Revision(state.revision);
    for row in state.rows {
        let (path, stat) = (decode_path(row.path)?, decode_stat(row.stat)?);
        let row = Row { data: row.data.into(), stat, next: row.next, ..Row::default() };
        // Rows are sorted by path, so a parent precedes its children.
        let Some(parent) = path.parent() else {
            tree.rows.insert(path, Row { stat: Stat { children: 0, ..row.stat }, ..row });
            continue;
        };
        if !tree.rows.contains_key(&parent) || tree.rows.contains_key(&path) {
            return Err(DecodeError("a node without a parent, or twice"));
        }
        let row = Row { stat: Stat { children: 0, ..row.stat }, ..row };
        tree.insert_row(&path, row);
    }
    Ok(tree)
}
