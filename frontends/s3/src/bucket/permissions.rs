//! The permissions of a file that replaces another. They stay the same, as after a write in place,
//! unless the request makes the file private.

use bytes::Bytes;
use fs::{SetAttributes, permissions::ACCESS_ACL};

use crate::{error::Result, node::Node};

const ACL_VERSION: u32 = 2;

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

    /// Leaves access only to the owner, and to `guest`. A `writer` who is not root becomes the owner.
    pub(super) fn private(self, writer: u32, guest: Option<u32>) -> Self {
        let uid = if writer == 0 { self.uid } else { writer };
        let mode = self.mode & 0o700 | 0o600;
        let Some(guest) = guest.filter(|it| ![0, uid].contains(it)) else {
            return Self { uid, mode, acl: None, ..self };
        };
        // The tag, the bits and the ID of the owner, the guest, the group, the mask and the others.
        let entries = [(1, mode >> 6, !0), (2, 6, guest), (4, 0, !0), (0x10, 6, !0), (0x20, 0, !0)];
        let words = entries.into_iter().flat_map(|(tag, bits, id)| [tag | bits << 16, id]);
        let acl = std::iter::once(ACL_VERSION).chain(words).flat_map(u32::to_le_bytes).collect();
        Self { uid, mode: mode | 0o060, acl: Some(acl), ..self }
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
