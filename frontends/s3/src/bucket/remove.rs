//! Deletes objects, and the directories that only their keys implied.

use std::sync::Arc;

use fs::{
    Attributes,
    permissions::{ACCESS_ACL, DEFAULT_ACL},
};

use super::Bucket;
use crate::{
    conditions::Conditions,
    error::{Error, Result, retry},
    key::Key,
    node::{Node, is_same_version},
    object::Object,
};

impl Bucket {
    /// Deletes the object of `key`, if there is one. The caller makes that durable.
    pub(crate) async fn delete(&self, key: &Key, conditions: &Conditions) -> Result<()> {
        let Some(directory) = retry(|| self.try_delete(key, conditions)).await? else {
            return Ok(());
        };
        match self.remove_implied(directory).await {
            // The directory is in use again, or immutable.
            Err(Error::Raced | Error::Fs(fs::Error::NotEmpty | fs::Error::NotPermitted)) => Ok(()),
            removed => removed,
        }
    }

    /// Returns the directory that may have lost its reason to exist.
    async fn try_delete(&self, key: &Key, conditions: &Conditions) -> Result<Option<Arc<Node>>> {
        let Some(node) = self.find(key).await? else { return Ok(None) };
        if node.is_directory() || !conditions.is_empty() {
            let Some(object) = Object::load(Arc::clone(&node), &self.user).await? else {
                return Ok(None);
            };
            conditions.check(Some(&object))?;
        }
        if node.is_directory() && !node.is_empty().await? {
            self.mark_directory(&node, None).await?;
            return Ok(Some(node));
        }
        node.require_removal(&self.user).await?;
        match node.remove_if(&self.root, |now| conditions.still_hold(&node.attributes, now)).await {
            Err(Error::Fs(fs::Error::NotEmpty)) => Err(Error::Raced),
            removed => removed.map(|()| node.parent.clone()),
        }
    }

    /// Removes `deepest` and the directories above it, for as long as they are empty and implied.
    async fn remove_implied(&self, deepest: Arc<Node>) -> Result<()> {
        for directory in deepest.ancestors() {
            if directory.ino() == self.root.ino() {
                break;
            }
            let seen = directory.current_attributes().await?;
            if !directory.is_empty().await?
                || !self.is_implied(&directory, &seen).await?
                || !directory.allows_removal(&self.user).await?
            {
                break;
            }
            directory.remove_if(&self.root, |now| is_same_version(&seen, now)).await?;
        }
        Ok(())
    }

    /// Whether `directory` has no setting that would be lost with it: its owner, group, mode and ACLs
    /// are those of its parent or of a directory that the user creates, and it has no quota, and no
    /// extended attribute of a user.
    async fn is_implied(&self, directory: &Node, own: &Attributes) -> Result<bool> {
        let Some(parent) = &directory.parent else { return Ok(false) };
        let (fs, user) = (&directory.fs, &self.user);
        let above = parent.current_attributes().await?;
        let inherited = parent.xattr(DEFAULT_ACL).await?;
        let access = directory.xattr(ACCESS_ACL).await?;
        let is_usual_mode = own.mode == above.mode || own.mode & 0o1777 == 0o777 & !user.umask;
        Ok([above.uid, user.uid].contains(&own.uid)
            && [above.gid, user.gid].contains(&own.gid)
            && (is_usual_mode || inherited.is_some())
            && (access.is_none() || access == inherited)
            && directory.xattr(DEFAULT_ACL).await? == inherited
            && !fs.listxattr(own.ino).await?.iter().any(|name| name.starts_with(b"user."))
            && fs.quota_root(own.ino).await? != Some(own.ino))
    }
}
