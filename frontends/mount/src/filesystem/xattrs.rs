//! Extended attributes. The kernel checks the caller's rights in every namespace but `system.`.

use std::sync::Arc;

use bytes::Bytes;
use fs::{
    Fs, is_supported_xattr,
    permissions::{ACCESS_ACL, DEFAULT_ACL, READ},
};
use fuse::{Errno, Ino, LOCK_PROBE_XATTR, Process, Result, XattrMode};

use super::{MountedFs, calling_process};
use crate::{
    control,
    convert::{ino_in, xattr_mode_in},
    kernel_cache::rights::rules::{Change, may_access},
};

fn change_of(name: &[u8], is_removal: bool) -> Change {
    match name {
        ACCESS_ACL | DEFAULT_ACL => Change::Acl,
        b"security.capability" => Change::Capabilities { is_removal },
        _ if name.starts_with(b"system.") => Change::SystemXattr,
        _ if name.starts_with(b"trusted.") || name.starts_with(b"security.") => {
            Change::Unrestricted
        }
        _ => Change::UserXattr,
    }
}

impl MountedFs {
    pub(super) async fn get_xattr(&self, ino: Ino, name: &[u8]) -> Result<Bytes> {
        if name.starts_with(control::PREFIX) {
            return self.tools.read_control_attribute(ino, name).await;
        }
        if name.starts_with(b"user.") {
            self.require_present_rights(ino, READ).await?;
        }
        let value = self.stored_xattr(ino, name).await?;
        if name.starts_with(b"system.") && !is_supported_xattr(name) {
            Box::pin(self.require_reader(ino)).await?;
        }
        Ok(value)
    }

    /// Earlier releases have stored attributes of any namespace.
    async fn stored_xattr(&self, ino: Ino, name: &[u8]) -> Result<Bytes> {
        let get = |fs: Arc<Fs>| async move { fs.getxattr(ino_in(ino), name).await };
        match self.stale.check(self.sessions.retry(&[ino], get).await) {
            Err(Errno::NODATA) if !is_supported_xattr(name) => Err(Errno::OPNOTSUPP),
            value => value,
        }
    }

    async fn require_reader(&self, ino: Ino) -> Result<()> {
        let caller = self.rights.assumed_credentials(calling_process()).await;
        let get = |fs: Arc<Fs>| async move { fs.getattr(ino_in(ino)).await };
        let file = self.stale.check(self.sessions.retry(&[ino], get).await)?.attributes;
        let acl = match self.stored_xattr(ino, ACCESS_ACL).await {
            Err(Errno::NODATA) => Bytes::new(),
            acl => acl?,
        };
        if may_access(&caller, &file, &acl, READ) { Ok(()) } else { Err(Errno::ACCESS) }
    }

    pub(super) async fn set_xattr(
        &self,
        ino: Ino,
        name: &[u8],
        value: &[u8],
        mode: XattrMode,
        process: Process,
    ) -> Result<()> {
        if !is_supported_xattr(name) {
            return Err(Errno::OPNOTSUPP);
        }
        let set = |fs: Arc<Fs>| async move {
            let clears_setgid = move |gid| !process.in_group_or_capable(gid);
            let mode = xattr_mode_in(mode);
            fs.set_xattr(ino_in(ino), name, value, mode, clears_setgid).await
        };
        self.guarded_change(change_of(name, false), &[ino], set).await
    }

    pub(super) async fn remove_xattr(&self, ino: Ino, name: &[u8]) -> Result<()> {
        if name == LOCK_PROBE_XATTR.as_bytes() {
            return Err(Errno::OPNOTSUPP);
        }
        if !is_supported_xattr(name) {
            self.stored_xattr(ino, name).await?;
        }
        let remove = |fs: Arc<Fs>| async move { fs.removexattr(ino_in(ino), name).await };
        self.guarded_change(change_of(name, true), &[ino], remove).await
    }
}
