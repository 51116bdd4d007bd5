//! The directories that exist only because keys imply them. A gateway labels those that it makes, and
//! removes no others: the next PUT would bring one back with other permissions.

use std::sync::Arc;

use fs::{
    Attributes,
    internal::FileError,
    permissions::{ACCESS_ACL, DEFAULT_ACL, SEARCH, WRITE},
};

use super::Bucket;
use crate::{
    error::{Error, Result},
    node::{Node, is_same_version, raced_unless},
};

const LABEL: &[u8] = b"user.plumeria.s3.implied";

/// The bits of a mode that let the group and all others list and enter a directory.
const READABLE_BY_OTHERS: u32 = 0o055;
const STICKY: u32 = 0o1000;

/// The label fits no copy of the directory, and no longer fits after a `chmod` or a `chown`.
fn label_of(directory: &Attributes) -> Vec<u8> {
    let Attributes { ino, generation, uid, gid, mode, .. } = directory;
    format!("{} {generation} {uid} {gid} {mode:o}", ino.0).into_bytes()
}

impl Bucket {
    pub(super) async fn make_implied(&self, parent: &Arc<Node>, name: &str) -> Result<Arc<Node>> {
        let (top, caller) = (self.root.ino(), self.user.caller());
        let (changes, entry) = (parent.changes(), (parent.ino(), name.as_bytes()));
        raced_unless(changes.make_labeled_directory(top, entry, caller, LABEL, label_of).await?)?;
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
        if !directory.is_empty().await? || !is_unchanged(directory, &seen).await? {
            return Ok(false);
        }
        match directory.require_removal(&self.user).await {
            Err(FileError::Denied | FileError::NotOwner) => return Ok(false),
            checked => checked?,
        }
        directory.remove_if(&self.root, |now| is_same_version(&seen, now)).await.map(|()| true)
    }
}

/// Whether a gateway has made `directory`, and it has no setting that it did not start with.
async fn is_unchanged(directory: &Node, own: &Attributes) -> Result<bool> {
    let is_initial = |name: &Vec<u8>| [LABEL, ACCESS_ACL, DEFAULT_ACL].contains(&name.as_slice());
    Ok(has_label(directory, own).await?
        && !has_own_acl_or_quota(directory).await?
        && directory.fs.listxattr(own.ino).await?.iter().all(is_initial))
}

/// Whether a new directory in the place of `directory` could allow what that one forbids.
pub(super) async fn has_restriction(directory: &Node) -> Result<bool> {
    let Some(parent) = &directory.parent else { return Ok(true) };
    let (own, above) = (&directory.attributes, parent.attributes.mode);
    let is_private = above & !own.mode & READABLE_BY_OTHERS != 0 || own.mode & STICKY != 0;
    Ok(is_private && !has_label(directory, own).await? || has_own_acl_or_quota(directory).await?)
}

async fn has_label(directory: &Node, own: &Attributes) -> Result<bool> {
    Ok(directory.xattr(LABEL).await?.is_some_and(|label| label == label_of(own)))
}

async fn has_own_acl_or_quota(directory: &Node) -> Result<bool> {
    let Some(parent) = &directory.parent else { return Ok(true) };
    let (inherited, access) =
        (parent.xattr(DEFAULT_ACL).await?, directory.xattr(ACCESS_ACL).await?);
    Ok(access.is_some() && access != inherited
        || directory.xattr(DEFAULT_ACL).await? != inherited
        || directory.fs.quota_root(directory.ino()).await? == Some(directory.ino()))
}
