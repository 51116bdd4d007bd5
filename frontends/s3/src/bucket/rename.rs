//! Gives an object another key, atomically.

use std::sync::Arc;

use super::{Bucket, store::Target};
use crate::{
    conditions::Conditions,
    error::{Code, Result, no_such_key, reply, retry},
    key::Key,
    node::{Node, raced_unless},
    object::Object,
};

/// A key, and the conditions on its object.
type End<'a> = (&'a Key, &'a Conditions);

impl Bucket {
    /// Renames a file. The caller makes that durable.
    pub(crate) async fn rename(&self, from: End<'_>, to: End<'_>) -> Result<()> {
        let left = retry(|| self.try_rename(from, to)).await?;
        self.remove_implied(left).await
    }

    /// Returns the directory that the file has left.
    async fn try_rename(
        &self,
        (old, wanted): End<'_>,
        (key, conditions): End<'_>,
    ) -> Result<Arc<Node>> {
        if old.file_name().is_none() {
            return Err(reply(Code::InvalidRequest, "A directory can be renamed only on a mount."));
        }
        let source = self.find(old).await?.ok_or_else(no_such_key)?;
        let parent = source.parent.clone().ok_or_else(no_such_key)?;
        source.require_removal(&self.user).await?;
        wanted.check(Object::load(Arc::clone(&source), &self.user).await?.as_ref())?;
        let Target { walk, replaced } = self.target(key, conditions).await?;
        let seen = replaced.map(|node| node.attributes);
        let directory = self.make_directories(key, &walk).await?;
        let (name, from) =
            (key.file_name().unwrap_or_default(), (parent.ino(), source.name.as_bytes()));
        let fs = directory.fs();
        let to = (directory.ino(), name.as_bytes());
        let rename = fs.move_if(self.root.ino(), to, from, |moved, now| {
            wanted.still_hold(&source.attributes, moved)
                && conditions.allow_replacing(seen.as_ref(), now)
        });
        let moved = match rename.await {
            Err(fs::Error::CrossesQuota) => Err(reply(
                Code::InvalidRequest,
                "The keys are in different quotas. Copy the object, and delete it.",
            )),
            moved => moved.map_err(Into::into).and_then(raced_unless),
        };
        if moved.is_err() {
            self.remove_new_directories(directory, &walk).await;
        }
        moved.map(|()| parent)
    }
}
