//! The checks below `.snapshots` that the kernel cannot make, since it knows only the old rights.

use std::{sync::Arc, time::Duration};

use fs::{
    Fs, SETGID, SETUID,
    permissions::{READ, Reader, SEARCH, UNKNOWN_USER, User},
};
use fuse::{Capability, Errno, Ino, OpenFlags, Process, Result};
use parking_lot::Mutex;
use world::Time;

use super::{MountedFs, calling_process};
use crate::convert::ino_in;

/// Reading a caller's mount table costs more than opening a file. Only root can add an ID mapping.
const VISIBILITY_LIFETIME: Duration = Duration::from_secs(1);
const MAX_RECENT_READERS: usize = 256;

/// The callers that were inspected since a time, each with its user and whether it is hidden.
#[derive(Default)]
pub(crate) struct RecentReaders(Mutex<(Time, Vec<(Process, u32, bool)>)>);

/// The caller of the running request.
struct Caller {
    process: Process,
    uid: u32,
}

impl Reader for Caller {
    fn uid(&self) -> u32 {
        self.uid
    }

    /// Root if it may read every file.
    fn user(&self) -> User {
        let caller = self.process.credentials();
        let uid = if caller.has(Capability::ReadAll) { 0 } else { self.uid };
        User { uid, gid: u32::MAX, groups: caller.groups, umask: 0 }
    }
}

impl MountedFs {
    async fn snapshot_reader(&self) -> Caller {
        let process = calling_process();
        let uid = process.uid();
        let is_certain = uid == 0 || process.caller() != Process::UNKNOWN.caller();
        let is_hidden = !is_certain && self.is_hidden(process, uid).await;
        Caller { process, uid: if is_hidden { UNKNOWN_USER } else { uid } }
    }

    /// Whether the user `uid` of `process` may stand for another, as through an ID-mapped mount.
    async fn is_hidden(&self, process: Process, uid: u32) -> bool {
        {
            let (since, readers) = &mut *self.recent_readers.0.lock();
            let now = self.world.clock.now();
            if now.since(*since) > VISIBILITY_LIFETIME || readers.len() >= MAX_RECENT_READERS {
                (*since, *readers) = (now, Vec::new());
            }
            if let Some((.., is_hidden)) = readers.iter().find(|it| (it.0, it.1) == (process, uid))
            {
                return *is_hidden;
            }
        }
        let Some(kernel) = self.kernel.notifier.get() else { return true };
        let is_hidden = kernel.credentials(process).await.is_none();
        self.recent_readers.0.lock().1.push((process, uid, is_hidden));
        is_hidden
    }

    /// See [`Fs::require_present_rights`].
    pub(super) async fn require_present_rights(&self, ino: Ino, wants: u32) -> Result<()> {
        if !ino_in(ino).is_in_snapshots() {
            return Ok(());
        }
        let user = &self.snapshot_reader().await;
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
        let user = &self.snapshot_reader().await;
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
