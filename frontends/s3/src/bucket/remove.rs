//! Deletes objects, and the directories that only their keys implied.

use std::sync::Arc;

use super::{Bucket, recreation::could_widen_access};
use crate::{
    conditions::Conditions,
    error::{Code, Error, Result, reply, retry},
    key::Key,
    node::{Node, is_same_version},
    object::Object,
};

impl Bucket {
    /// Deletes the object of `key`, if there is one. The caller makes that durable.
    pub(crate) async fn delete(&self, key: &Key, conditions: &Conditions) -> Result<()> {
        match retry(|| self.try_delete(key, conditions)).await? {
            Some(directory) => self.remove_implied(directory).await,
            None => Ok(()),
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
        if node.is_directory()
            && (node.has_quota().await?
                || could_widen_access(&node, &node.attributes, &self.user).await?)
        {
            let message = "The directory has a quota or permissions of its own, which a later PUT \
                           would not restore. Remove it through a mount.";
            return Err(reply(Code::AccessDenied, message));
        }
        let is_as_checked = |now: &_| match node.is_directory() {
            true => is_same_version(&node.attributes, now),
            false => conditions.still_hold(&node.attributes, now),
        };
        match node.remove_if(&self.root, is_as_checked).await {
            Err(Error::Fs(fs::Error::NotEmpty)) => Err(Error::Raced),
            removed => removed.map(|()| node.parent.clone()),
        }
    }
}
