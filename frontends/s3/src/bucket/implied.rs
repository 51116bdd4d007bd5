//! The directories that exist only because keys imply them. A gateway labels those that it makes, and
//! removes no others: the next PUT would bring one back with other permissions.

use std::sync::Arc;

use fs::{
    Attributes,
    permissions::{ACCESS_ACL, DEFAULT_ACL, SEARCH, WRITE},
};

use super::{Bucket, recreation::could_widen_access};
use crate::{
    error::{Error, Result},
    node::{Node, is_same_version, raced_unless},
};

const LABEL: &[u8] = b"user.plumeria.s3.implied";

impl Bucket {
    pub(super) async fn make_implied(&self, parent: &Arc<Node>, name: &str) -> Result<Arc<Node>> {
        let (top, caller) = (self.root.ino(), self.user.caller());
        let fs = parent.fs();
        let entry = (parent.ino(), name.as_bytes());
        raced_unless(fs.make_labeled_directory(top, entry, caller, LABEL, label_of).await?)?;
        let made = parent.subdirectory(name).await?.ok_or(Error::Raced)?;
        // Another directory may have taken the name already.
        made.require(&self.user, WRITE | SEARCH).await?;
        Ok(made)
    }

    /// Removes `deepest` and the directories above it, for as long as they are empty and implied.
    pub(super) async fn remove_implied(&self, deepest: Arc<Node>) -> Result<()> {
        for directory in deepest.ancestors().take_while(|it| it.ino() != self.root.ino()) {
            match self.remove_if_implied(&directory).await {
                Ok(true) => {}
                // The directory is in use again, or immutable.
                Ok(false)
                | Err(Error::Raced | Error::Fs(fs::Error::NotEmpty | fs::Error::NotPermitted)) => {
                    break;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    async fn remove_if_implied(&self, directory: &Node) -> Result<bool> {
        let seen = directory.current_attributes().await?;
        if !directory.is_empty().await?
            || !is_unchanged(directory, &seen).await?
            || could_widen_access(directory, &seen, &self.user).await?
        {
            return Ok(false);
        }
        match directory.require_removal(&self.user).await {
            Err(fs::Error::Denied | fs::Error::NotOwner) => return Ok(false),
            checked => checked?,
        }
        directory.remove_if(&self.root, |now| is_same_version(&seen, now)).await.map(|()| true)
    }
}

/// Whether a gateway has made `directory`, and its owner, mode, quota and attributes are as then.
async fn is_unchanged(directory: &Node, own: &Attributes) -> Result<bool> {
    let is_initial = |name: &Vec<u8>| [LABEL, ACCESS_ACL, DEFAULT_ACL].contains(&name.as_slice());
    Ok(directory.xattr(LABEL).await?.is_some_and(|label| label == label_of(own))
        && !directory.has_quota().await?
        && directory.fs.listxattr(own.ino).await?.iter().all(is_initial))
}

/// The label fits no copy of the directory, and no longer fits after a `chmod` or a `chown`.
fn label_of(directory: &Attributes) -> Vec<u8> {
    let Attributes { ino, generation, uid, gid, mode, .. } = directory;
    format!("{} {generation} {uid} {gid} {mode:o}", ino.0).into_bytes()
}
