//! Gives a finished file its key, and creates the directories that the key implies.

use std::sync::Arc;

use fs::{
    EntryChange, FileId, SETGID,
    permissions::{DEFAULT_ACL, SEARCH, WRITE},
};

use super::{Bucket, Walk, permissions::Permissions};
use crate::{
    audience::Audience,
    conditions::Conditions,
    error::{Code, Error, Result, no_such_bucket, reply, retry},
    headers::StoredHeaders,
    key::Key,
    node::{Node, raced_unless},
    object::Object,
    record::{self, ATTRIBUTE, Content, Record},
    writer::{Finished, NewFile},
};

/// The place of a new object.
pub(super) struct Target {
    pub(super) walk: Walk,
    pub(super) replaced: Option<Arc<Node>>,
}

/// When a new file starts to count against its quota.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Charge {
    AsItGrows,
    /// It is a copy of files in the same quota, which are deleted just before that.
    WhenNamed,
}

fn conflict(problem: &str) -> Error {
    reply(Code::InvalidArgument, format!("The key cannot be a path: {problem}."))
}

impl Bucket {
    /// Fails unless the user may store a file under `key` now. Returns the deepest directory of the
    /// key that exists.
    pub(crate) async fn check_store(
        &self,
        key: &Key,
        conditions: &Conditions,
    ) -> Result<Arc<Node>> {
        Ok(self.target(key, conditions).await?.walk.directory)
    }

    /// Starts a file for `key`. The directories that are still missing would inherit the same quota,
    /// group and default ACL as the file does.
    pub(crate) async fn new_file(
        &self,
        key: &Key,
        conditions: &Conditions,
        charge: Charge,
    ) -> Result<NewFile> {
        let created = retry(|| async move {
            let directory = self.check_store(key, conditions).await?;
            let file = match charge {
                Charge::AsItGrows => directory.create_unnamed(0o666, self.user.caller()).await?,
                Charge::WhenNamed => directory.create_on_credit(0o666, self.user.caller()).await?,
            };
            Ok(NewFile::new(&self.world, file, directory.id()))
        })
        .await;
        // A client that repeats a request may take the object that refuses it for its own.
        if matches!(created, Err(Error::Reply(_))) && !conditions.is_empty() {
            self.root.fs.sync_metadata().await?;
        }
        created
    }

    /// Makes the finished `file` the object of `key`, atomically and durably.
    pub(crate) async fn store(
        &self,
        key: &Key,
        conditions: &Conditions,
        file: &Finished,
        audience: Audience,
        charge: Charge,
    ) -> Result<()> {
        let (bucket, key, conditions) = (self.clone(), key.clone(), conditions.clone());
        let initial = (file.origin, Permissions::of(&file.node).await?, audience);
        let file = Arc::clone(&file.node);
        self.change_durably(async move {
            retry(|| bucket.try_store(&key, &conditions, &file, &initial, charge)).await
        })
        .await
    }

    /// Creates the directory that `key` names, and marks it as an object of its own.
    pub(crate) async fn store_directory(
        &self,
        key: &Key,
        conditions: &Conditions,
        headers: &StoredHeaders,
    ) -> Result<()> {
        let (bucket, key, conditions) = (self.clone(), key.clone(), conditions.clone());
        let headers = headers.clone();
        self.change_durably(async move {
            retry(|| bucket.try_store_directory(&key, &conditions, &headers)).await
        })
        .await
    }

    /// As [`Self::walk`], and fails unless the rest of the path can be made.
    async fn walk_for_storing(&self, key: &Key) -> Result<Walk> {
        if !self.root.is_in_place().await? {
            return Err(no_such_bucket());
        }
        let walk = self.walk(&key.directories()).await?;
        if walk.is_blocked {
            return Err(conflict("a part of it before a slash is a file or a symbolic link"));
        }
        Ok(walk)
    }

    pub(super) async fn target(&self, key: &Key, conditions: &Conditions) -> Result<Target> {
        let name = key.file_name().ok_or_else(|| {
            conflict("it ends in a slash, so it is a directory and holds no data")
        })?;
        let walk = self.walk_for_storing(key).await?;
        walk.directory.require(&self.user, WRITE | SEARCH).await?;
        let is_complete = walk.depth == key.directories().len();
        let replaced = if is_complete { walk.directory.child(name).await? } else { None };
        let mut object = None;
        if let Some(replaced) = &replaced {
            if !replaced.is_file() {
                return Err(conflict("a directory, symbolic link or special file has this name"));
            }
            if !conditions.is_empty() {
                object = Object::load(Arc::clone(replaced), &self.user).await?;
            }
        }
        conditions.check(object.as_ref())?;
        if let Some(replaced) = &replaced {
            replaced.require(&self.user, WRITE).await?;
            replaced.require_removal(&self.user).await?;
        }
        Ok(Target { walk, replaced })
    }

    async fn try_store(
        &self,
        key: &Key,
        conditions: &Conditions,
        file: &Node,
        (origin, initial, audience): &(FileId, Permissions, Audience),
        charge: Charge,
    ) -> Result<()> {
        let Target { walk, replaced } = self.target(key, conditions).await?;
        let permissions = match &replaced {
            Some(old) => Permissions::of(old).await?,
            None if walk.directory.id() == *origin => initial.clone(),
            // A directory of the key has appeared since. A second file shows what it passes on.
            None => {
                let sample = walk.directory.create_unnamed(0o666, self.user.caller()).await?;
                Permissions::of(&Node::new(sample)).await?
            }
        };
        self.restrict(permissions, *audience, &walk.directory).await?.apply_to(file).await?;
        let directory = self.make_directories(key, &walk).await?;
        let seen = replaced.as_ref().map(|node| node.attributes);
        let name = key.file_name().unwrap_or_default();
        let accepts = |now: Option<&_>| conditions.allow_replacing(seen.as_ref(), now);
        let linked = match charge {
            Charge::AsItGrows => {
                directory.change(&self.root, name, EntryChange::Link(file.ino()), accepts).await
            }
            Charge::WhenNamed => {
                let fs = directory.fs();
                let entry = (directory.ino(), name.as_bytes());
                let link = fs.link_on_credit_if(self.root.ino(), entry, file.ino(), accepts);
                link.await.map_err(Error::from).and_then(raced_unless)
            }
        };
        if linked.is_err() {
            self.remove_new_directories(directory, &walk).await;
        }
        linked
    }

    /// Applies a canned ACL, unless `directory` is set up for sharing. Some clients always send one.
    async fn restrict(
        &self,
        usual: Permissions,
        audience: Audience,
        directory: &Node,
    ) -> Result<Permissions> {
        if audience == Audience::Usual
            || directory.attributes.mode & SETGID != 0
            || directory.xattr(DEFAULT_ACL).await?.is_some()
        {
            return Ok(usual);
        }
        let guest = (audience == Audience::OwnerAndBucketOwner).then_some(self.root.attributes.uid);
        Ok(usual.private(self.user.uid, guest))
    }

    async fn try_store_directory(
        &self,
        key: &Key,
        conditions: &Conditions,
        headers: &StoredHeaders,
    ) -> Result<()> {
        let walk = self.walk_for_storing(key).await?;
        let exists = walk.depth == key.directories().len();
        let existing = if exists {
            Object::load(Arc::clone(&walk.directory), &self.user).await?
        } else {
            None
        };
        conditions.check(existing.as_ref())?;
        // Some clients put every parent of the directory that they write to.
        if exists && !headers.has_user_metadata() && !self.may_mark(&walk.directory).await? {
            return Ok(());
        }
        walk.directory.require(&self.user, WRITE | SEARCH).await?;
        let directory = self.make_directories(key, &walk).await?;
        let record = Record::new(&directory.attributes, headers.clone(), Content::empty());
        self.mark_directory(&directory, Some(&record::encode(&record))).await?;
        // Until it was marked, a deletion could remove the directory.
        if directory.is_in_place().await? { Ok(()) } else { Err(Error::Raced) }
    }

    /// Whether the user has the rights that a mount needs to set an attribute of `directory`.
    async fn may_mark(&self, directory: &Node) -> Result<bool> {
        let own = &directory.attributes;
        Ok(directory.allows(&self.user, WRITE).await? && self.user.passes_sticky_bit(own, own))
    }

    /// Sets or removes the record of a directory.
    pub(super) async fn mark_directory(
        &self,
        directory: &Node,
        record: Option<&[u8]>,
    ) -> Result<()> {
        if !self.may_mark(directory).await? {
            return Err(fs::Error::Denied.into());
        }
        if !directory.is_in_place().await? {
            return Err(Error::Raced);
        }
        Ok(directory.put_xattr(ATTRIBUTE, record).await?)
    }

    /// Creates the directories of `key` that `walk` did not find. Returns the last one.
    pub(super) async fn make_directories(&self, key: &Key, walk: &Walk) -> Result<Arc<Node>> {
        let mut directory = Arc::clone(&walk.directory);
        for name in &key.directories()[walk.depth..] {
            match self.make_implied(&directory, name).await {
                Ok(made) => directory = made,
                Err(error) => {
                    self.remove_new_directories(directory, walk).await;
                    return Err(error);
                }
            }
        }
        Ok(directory)
    }

    /// Removes `deepest` and the directories above it that were made after `walk`, if they are empty.
    pub(super) async fn remove_new_directories(&self, deepest: Arc<Node>, walk: &Walk) {
        for directory in deepest.ancestors() {
            if directory.ino() == walk.directory.ino()
                || !directory.try_remove(&self.root).await.unwrap_or(false)
            {
                break;
            }
        }
    }
}
