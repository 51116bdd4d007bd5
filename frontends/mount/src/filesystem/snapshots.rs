//! The checks below `.snapshots` that the kernel cannot make, since it knows only the old rights.

use std::sync::{Arc, OnceLock};

use fs::{
    Fs, SETGID, SETUID,
    permissions::{READ, Reader, SEARCH, User},
};
use fuse::{Capability, Errno, Ino, OpenFlags, Process, Result};

use super::{MountedFs, calling_process};
use crate::convert::ino_in;

/// The caller of the running request.
struct Caller {
    process: Process,
    uid: OnceLock<u32>,
}

impl Caller {
    fn current() -> Self {
        Self { process: calling_process(), uid: OnceLock::new() }
    }
}

impl Reader for Caller {
    fn uid(&self) -> u32 {
        *self.uid.get_or_init(|| self.process.uid())
    }

    /// Root if it may read every file.
    fn user(&self) -> User {
        let caller = self.process.credentials();
        let uid = if caller.has(Capability::ReadAll) { 0 } else { caller.uid };
        User { uid, gid: u32::MAX, groups: caller.groups, umask: 0 }
    }
}

impl MountedFs {
    /// See [`Fs::require_present_rights`].
    pub(super) async fn require_present_rights(&self, ino: Ino, wants: u32) -> Result<()> {
        if !ino_in(ino).is_in_snapshots() {
            return Ok(());
        }
        let user = &Caller::current();
        let check =
            |fs: Arc<Fs>| async move { fs.require_present_rights(user, ino_in(ino), wants).await };
        self.stale.check(Box::pin(self.sessions.retry(&[], check)).await)
    }

    /// See [`Fs::require_present_search`].
    pub(super) async fn require_present_search(
        &self,
        directory: Ino,
        lookup: &fs::Lookup,
    ) -> Result<()> {
        let found = match lookup {
            _ if !ino_in(directory).is_in_snapshots() => return Ok(()),
            fs::Lookup::Found(entry) => Some(&entry.attributes),
            fs::Lookup::Absent { .. } => None,
        };
        let user = &Caller::current();
        let check = |fs: Arc<Fs>| async move {
            fs.require_present_search(user, ino_in(directory), found).await
        };
        self.stale.check(Box::pin(self.sessions.retry(&[], check)).await)
    }

    /// Checks the opening of a file below `.snapshots`.
    pub(super) async fn check_snapshot_open(&self, ino: Ino, flags: OpenFlags) -> Result<()> {
        self.require_present_rights(ino, if flags.execute { SEARCH } else { READ }).await?;
        // The bits stay visible, so that a copy keeps them.
        if flags.execute && self.gains_privileges(ino).await? && self.may_honour_set_id().await {
            tracing::warn!(
                "a setuid, setgid or capable program in a snapshot was not run: copy it"
            );
            return Err(Errno::ACCESS);
        }
        Ok(())
    }

    async fn gains_privileges(&self, ino: Ino) -> Result<bool> {
        let read = |fs: Arc<Fs>| async move {
            let mode = fs.getattr(ino_in(ino)).await?.attributes.mode;
            match fs.getxattr(ino_in(ino), b"security.capability").await {
                Err(fs::Error::NoAttribute) => Ok(mode & (SETUID | SETGID) != 0),
                found => found.map(|_| true),
            }
        };
        self.stale.check(self.sessions.retry(&[], read).await)
    }

    async fn may_honour_set_id(&self) -> bool {
        let Some(kernel) = self.kernel.notifier.get() else { return true };
        kernel.may_honour_set_id(calling_process()).await
    }
}
