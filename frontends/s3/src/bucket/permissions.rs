//! The permissions of a file that replaces another. They stay the same, as after a write in place.

use bytes::Bytes;
use fs::{SetAttributes, permissions::ACCESS_ACL};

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
