//! The label of a directory that a gateway has made for a key.

use fs::Attributes;

use crate::{error::Result, node::Node};

pub(super) const LABEL: &[u8] = b"user.plumeria.s3.implied";

/// The label fits no copy of the directory, and no longer fits after a `chmod` or a `chown`.
pub(super) fn label_of(directory: &Attributes) -> Vec<u8> {
    let Attributes { ino, generation, uid, gid, mode, .. } = directory;
    format!("{} {generation} {uid} {gid} {mode:o}", ino.0).into_bytes()
}

pub(super) async fn has_label(directory: &Node, own: &Attributes) -> Result<bool> {
    Ok(directory.xattr(LABEL).await?.is_some_and(|label| label == label_of(own)))
}
