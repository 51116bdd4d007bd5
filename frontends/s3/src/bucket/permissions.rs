//! The permissions of a file that replaces another. An overwrite must not expose a private file.

use bytes::Bytes;
use fs::{
    SetAttributes,
    permissions::{ACCESS_ACL, User},
};

use crate::{error::Result, node::Node};

#[derive(Clone, PartialEq, Eq)]
pub(super) struct Permissions {
    uid: u32,
    gid: u32,
    mode: u32,
    acl: Option<Bytes>,
}

impl Permissions {
    pub(super) async fn of(file: &Node) -> Result<Self> {
        let fs::Attributes { uid, gid, mode, .. } = file.current_attributes().await?;
        Ok(Self { uid, gid, mode: mode & 0o777, acl: file.xattr(ACCESS_ACL).await? })
    }

    /// As much of these permissions as `user` may give to a new file, which starts with `initial`.
    pub(super) fn for_replacement(mut self, user: &User, initial: &Self) -> Self {
        if user.uid == 0 {
            return self;
        }
        self.uid = initial.uid;
        if ![initial.gid, user.gid].contains(&self.gid) && !user.groups.contains(&self.gid) {
            self.gid = initial.gid;
            // The new group gets no more than everyone had. With an ACL, these bits are its mask.
            self.mode &= 0o707 | (self.mode & 0o007) << 3;
        }
        self
    }

    pub(super) async fn apply_to(&self, file: &Node) -> Result<()> {
        if Self::of(file).await? == *self {
            return Ok(());
        }
        file.put_xattr(ACCESS_ACL, self.acl.as_deref()).await?;
        let (uid, gid, mode) = (Some(self.uid), Some(self.gid), Some(self.mode));
        file.fs.setattr(file.ino(), SetAttributes { uid, gid, mode, ..Default::default() }).await?;
        Ok(())
    }
}
