//! Enters a snapshot from any directory, for the tools of a user who sees only a part of the volume.
//!
//! The kernel checks the permissions from the entered directory down. It never sees the directories
//! that were above it in the snapshot, so this module checks those.

use bytes::Bytes;

use super::{MAX_DEPTH, SnapshotTree};
use crate::{
    error::Error,
    layout::geometry::InodeNo,
    ops::acl,
    types::{Entry, Lookup},
};

/// The search permission of all three classes.
const SEARCH_BITS: u32 = 0o111;

/// What decides who may pass through a directory.
#[derive(PartialEq, Eq)]
struct Guard {
    uid: u32,
    gid: u32,
    search_bits: u32,
    acl: Option<Bytes>,
}

impl SnapshotTree<'_> {
    /// Looks up the state of `directory` in the snapshot `id`. The name must not be cached.
    ///
    /// # Errors
    /// [`Error::NotPermitted`] if the directory was then harder to reach than it is now.
    pub(in crate::ops) async fn lookup_past(
        &self,
        directory: InodeNo,
        id: u32,
    ) -> Result<Lookup, Error> {
        let valid_until = self.fs.ctx.world.clock.now();
        let is_listed = |list: &super::SeenList| list.snapshots.iter().any(|it| it.0 == id);
        if !is_listed(&self.list_with(is_listed).await?) {
            return Ok(Lookup::Absent { valid_until });
        }
        // A read replica may know the directory by an alias.
        let on_disk = InodeNo::new(directory.segment(), directory.index()).ok_or(Error::Stale)?;
        let old = on_disk.detached_in_snapshot(id);
        let Some(root) = self.root_in_snapshot(id).await? else {
            return Ok(Lookup::Absent { valid_until });
        };
        if directory != self.fs.snapshots.directory() {
            if !self.is_same_directory(directory, old).await? {
                return Ok(Lookup::Absent { valid_until });
            }
            let then = self.guards(on_disk.beside(root), root).await?;
            let now = self.guards(directory, self.fs.snapshots.directory()).await?;
            if !then.iter().all(|guard| now.contains(guard)) {
                return Err(Error::NotPermitted);
            }
        }
        Ok(Lookup::Found(Entry { valid_until, ..self.statx(old).await?.entry }))
    }

    /// The guards of the directories from `root` to the parent of `directory` that stop anybody.
    async fn guards(&self, mut directory: InodeNo, root: InodeNo) -> Result<Vec<Guard>, Error> {
        let mut guards = Vec::new();
        for _ in 0..MAX_DEPTH {
            if directory == root {
                return Ok(guards);
            }
            if directory == InodeNo::ROOT.beside(root) {
                break;
            }
            let parent = self.fs.lookup_parent(directory).await?.attributes;
            self.fs.forget(parent.ino, 1);
            let acl = match self.fs.getxattr(parent.ino, acl::ACCESS).await {
                Err(Error::NoAttribute) => None,
                acl => Some(acl?),
            };
            let search_bits = parent.mode & SEARCH_BITS;
            if search_bits != SEARCH_BITS || acl.is_some() {
                guards.push(Guard { uid: parent.uid, gid: parent.gid, search_bits, acl });
            }
            directory = parent.ino;
        }
        Err(Error::NotPermitted)
    }
}
