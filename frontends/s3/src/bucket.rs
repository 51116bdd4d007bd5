//! A bucket as one user sees it, and the lookup of keys in it.

mod implied;
mod permissions;
mod recreation;
mod remove;
mod rename;
mod store;

use std::sync::Arc;

use fs::permissions::{READ, SEARCH, User};
use tokio::sync::oneshot;
use world::World;

pub(crate) use self::{recreation::could_widen_access, store::Charge};
use crate::{
    error::{Error, Result, no_such_key},
    key::Key,
    node::Node,
    object::Object,
};

#[derive(Clone)]
pub(crate) struct Bucket {
    pub(crate) world: World,
    pub(crate) root: Arc<Node>,
    pub(crate) user: Arc<User>,
}

/// How far a path leads.
pub(crate) struct Walk {
    /// The deepest directory on the path.
    pub(crate) directory: Arc<Node>,
    /// The number of components that lead to it.
    pub(crate) depth: usize,
    /// The next component exists, and is no directory.
    is_blocked: bool,
}

impl Bucket {
    /// Follows `names` from the top of the bucket, for as long as they are directories.
    pub(crate) async fn walk(&self, names: &[&str]) -> Result<Walk> {
        let mut walk = Walk { directory: Arc::clone(&self.root), depth: 0, is_blocked: false };
        for name in names {
            walk.directory.require(&self.user, SEARCH).await?;
            match walk.directory.child(name).await? {
                Some(child) if child.is_directory() => walk.directory = child,
                other => return Ok(Walk { is_blocked: other.is_some(), ..walk }),
            }
            walk.depth += 1;
        }
        Ok(walk)
    }

    /// The file or directory that `key` names.
    async fn find(&self, key: &Key) -> Result<Option<Arc<Node>>> {
        let names = key.directories();
        let Walk { directory, depth, .. } = self.walk(&names).await?;
        let found = match key.file_name() {
            _ if depth < names.len() => None,
            Some(name) => {
                directory.require(&self.user, SEARCH).await?;
                directory.child(name).await?.filter(|child| child.is_file())
            }
            None => Some(Arc::clone(&directory)),
        };
        // A directory may have been moved out of the bucket during the walk.
        if directory.is_in_place().await? { Ok(found) } else { Err(Error::Raced) }
    }

    /// The object that `key` names.
    pub(crate) async fn object(&self, key: &Key) -> Result<Option<Object>> {
        match self.find(key).await? {
            Some(node) => Object::load(node, &self.user).await,
            None => Ok(None),
        }
    }

    /// As [`Self::object`], and fails unless the object exists and the user may read it.
    pub(crate) async fn readable_object(&self, key: &Key) -> Result<Object> {
        let object = self.object(key).await?.ok_or_else(no_such_key)?;
        object.node.require(&self.user, READ).await?;
        Ok(object)
    }

    /// Runs `change`, and makes durable what it did or was refused by. It goes on if the client
    /// disconnects, so that it leaves no directory behind that it was about to fill or to remove.
    pub(crate) async fn change_durably<T: Send + 'static>(
        &self,
        change: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Result<T> {
        let fs = Arc::clone(&self.root.fs);
        let run = async move {
            match change.await {
                Err(Error::Fs(error)) => Err(Error::Fs(error)),
                outcome => fs.sync_metadata().await.map_err(Error::from).and(outcome),
            }
        };
        detach(&self.world, run).await
    }
}

/// Runs `work` as a task, which goes on if the caller stops waiting.
pub(crate) async fn detach<T: Send + 'static>(
    world: &World,
    work: impl Future<Output = Result<T>> + Send + 'static,
) -> Result<T> {
    let (sender, receiver) = oneshot::channel();
    world.spawn("S3 change", async move { drop(sender.send(work.await)) });
    receiver.await.map_err(|_| fs::Error::Closed)?
}
