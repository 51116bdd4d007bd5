//! What a mount can tell and ask the kernel, apart from its replies.

mod file_aliases;
pub(crate) mod linux;

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use async_trait::async_trait;
use fs::{FileId, ReadPath};
use fuse::{
    Credentials, Ino, Invalidation, InvalidationTimeout, Process, SizeHint, StaleName, WalkedInode,
};
use tokio::sync::{oneshot, watch};
use world::{Time, Wall};

use crate::{bug::Bug, lost_locks::RequestSource};

pub(crate) type Notifier = Arc<dyn Connection>;

/// A mount's connection to the kernel, which exists only once the file system is mounted.
pub(crate) struct Kernel {
    /// Set once revocations reach the kernel. Before that, the kernel may cache nothing.
    pub(crate) notifier: OnceLock<Notifier>,
    /// The number of the connection.
    pub(crate) connection: OnceLock<u32>,
    /// The timeout of one invalidation.
    pub(crate) invalidate_timeout: Duration,
    /// See [`fuse::ExtraOptions::direct_read`].
    pub(crate) direct_read: bool,
}

impl Kernel {
    pub(crate) fn abilities(&self) -> Abilities {
        self.notifier.get().map(|it| it.abilities()).unwrap_or_default()
    }

    pub(crate) fn read_path(&self) -> ReadPath {
        match self.abilities() {
            Abilities { shows_all_callers: false, has_path: false, .. } => ReadPath::Unreachable,
            _ if self.direct_read => ReadPath::Direct,
            Abilities { shows_all_callers: true, .. } => ReadPath::Cached,
            Abilities { maps_direct_files: true, .. } => ReadPath::DirectIfHidden,
            _ => ReadPath::CachedEvenIfHidden,
        }
    }
}

#[async_trait]
impl RequestSource for Kernel {
    fn connection(&self) -> Option<u32> {
        self.connection.get().copied()
    }

    async fn wait_for_queued_requests(&self) {
        if let Some(notifier) = self.notifier.get() {
            notifier.wait_for_queued_requests().await;
        }
    }
}

/// What depends on the kernel's version and the daemon's privileges; see [`fuse::Notifier`].
#[derive(Clone, Copy, Default)]
pub(crate) struct Abilities {
    pub(crate) maps_direct_files: bool,
    pub(crate) detects_late_setattr_replies: bool,
    pub(crate) drops_before_writing: bool,
    pub(crate) waits_for_write_back: bool,
    pub(crate) has_large_folios: bool,
    pub(crate) can_prune: bool,
    pub(crate) shows_all_callers: bool,
    /// Whether a path leads the daemon to its own mount now.
    pub(crate) has_path: bool,
    /// Whether requests name their callers as another PID namespace does.
    pub(crate) has_foreign_ids: bool,
}

impl Abilities {
    /// The most bytes that the kernel locks, dirties and drops as one.
    pub(crate) fn max_folio_bytes(self) -> u64 {
        if self.has_large_folios { fuse::MAX_FOLIO_BYTES } else { fuse::page_size() }
    }
}

/// [Linux](linux), or a model of it. [`fuse::Notifier`] describes the notifications.
#[async_trait]
pub(crate) trait Connection: Send + Sync {
    fn abilities(&self) -> Abilities;

    /// Whether any name can be expired now, even in a directory that a call has locked.
    fn can_end_long_lifetimes(&self) -> bool;

    async fn invalidate(
        &self,
        ino: Ino,
        what: Invalidation,
        timeout: Duration,
    ) -> Result<(), InvalidationTimeout>;

    /// See [`Invalidation::is_blocked`].
    fn is_blocked(&self, invalidation: &Invalidation) -> bool;

    async fn invalidate_names(
        &self,
        directory: Ino,
        names: Vec<StaleName>,
        deadline: Time,
    ) -> Result<(), InvalidationTimeout>;

    /// See [`fuse::Notifier::expire_attributes`].
    fn expire_attributes(&self, ino: Ino);

    async fn send_size_hint(&self, ino: Ino, size: SizeHint, timeout: Duration);

    async fn prune(&self, inodes: Vec<Ino>);

    async fn wait_for_queued_requests(&self);

    fn fail_truncation(&self, ino: Ino);

    fn fail_io_if_saturated(&self);

    /// See [`fuse::Notifier::delays_requests`].
    fn delays_requests(&self) -> bool;

    /// Reaches the size of `file` through a descriptor of `reader`, or else through one of the daemon.
    fn size_probe(self: Arc<Self>, reader: Process, file: FileId) -> Box<dyn SizeProbe>;

    /// Makes the kernel send a SETATTR with `atime`. A file needs no route. Signals `blocked` again
    /// and again while the call waits for a lock of the kernel. Returns whether it has succeeded.
    async fn set_atime(
        &self,
        inode: WalkedInode,
        is_directory: bool,
        atime: Wall,
        blocked: &watch::Sender<()>,
    ) -> bool;

    /// The file that the daemon is opening under `name` in the mount's root. Each name works once,
    /// and then gives an error that the kernel does not cache.
    fn take_alias(&self, name: &[u8]) -> Option<fuse::Result<Alias>>;

    /// Whether a request comes from the daemon itself, as that of [`SizeProbe::refresh`] does.
    fn is_daemon(&self, process: Process) -> bool;

    /// `None` if the daemon cannot tell as whom the kernel sees `process`.
    async fn credentials(&self, process: Process) -> Option<Credentials>;

    /// Whether `process` may see the file system through a mount without `nosuid`.
    async fn may_honour_set_id(&self, process: Process) -> bool;
}

#[derive(Clone, Copy)]
pub(crate) struct Alias {
    pub(crate) file: FileId,
    /// Whether a request that has locked pages of the file may be waiting for the lookup.
    pub(crate) is_for_size: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Measurement {
    Size(u64),
    /// Opening the file waits for a lock of the kernel, or has failed for the moment.
    Blocked,
    /// The daemon can neither see a descriptor of the reader, nor open the file.
    Unreachable,
}

/// Tells whether a call still holds the kernel's lock of an inode.
pub(crate) type LockHolder = Box<dyn Fn() -> bool + Send>;

/// The kernel's size of one file, which no notification reports or lowers.
#[async_trait]
pub(crate) trait SizeProbe: Send + Sync {
    async fn measure(&mut self) -> Measurement;

    /// Makes the kernel send a GETATTR, after a measurement. Drops `running` when that has ended.
    fn refresh(&self, running: oneshot::Sender<()>);

    /// The call that holds the inode's lock, and so may have read an earlier size. `None` if there is
    /// none, or if the daemon cannot reach the file.
    async fn find_lock_holder(&mut self) -> Option<LockHolder>;
}

/// Repeats an invalidation until it succeeds. Going on without it would let programs read stale pages.
pub(crate) async fn invalidate_fully(
    notifier: &Notifier,
    ino: Ino,
    what: Invalidation,
    timeout: Duration,
) {
    while let Err(error) = notifier.invalidate(ino, what.clone(), timeout).await {
        if Bug::TimedOutInvalidationCounts.is_enabled() {
            return;
        }
        tracing::error!(%error, "calls on the file wait for the kernel to drop its cached pages");
    }
}
