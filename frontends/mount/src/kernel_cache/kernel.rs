//! What a mount can tell and ask the kernel, apart from its replies.

pub(crate) mod linux;

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use async_trait::async_trait;
use fs::internal::ReadPath;
use fuse::{
    Ino, Invalidation, InvalidationTimeout, Process, SizeHint, StaleName, internal::Credentials,
};
use tokio::sync::oneshot;
use world::Time;

pub(crate) type Notifier = Arc<dyn Connection>;

/// A mount's connection to the kernel, which exists only once the file system is mounted.
pub(crate) struct Kernel {
    /// Set once revocations reach the kernel. Before that, the kernel may cache nothing.
    pub(crate) notifier: OnceLock<Notifier>,
    /// The number of the connection.
    pub(crate) connection: Arc<OnceLock<u32>>,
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
            _ if self.direct_read => ReadPath::Direct,
            Abilities { shows_all_callers: true, .. } => ReadPath::Cached,
            Abilities { maps_direct_files: true, .. } => ReadPath::DirectIfHidden,
            _ => ReadPath::CachedEvenIfHidden,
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
    pub(crate) can_prune: bool,
    pub(crate) shows_all_callers: bool,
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

    async fn invalidate_names(
        &self,
        directory: Ino,
        names: Vec<StaleName>,
        deadline: Time,
    ) -> Result<(), InvalidationTimeout>;

    /// See [`fuse::internal::expire_attributes`].
    fn expire_attributes(&self, ino: Ino);

    async fn send_size_hint(&self, ino: Ino, size: SizeHint, timeout: Duration);

    async fn prune(&self, inodes: Vec<Ino>);

    async fn wait_for_queued_requests(&self);

    fn fail_truncation(&self, ino: Ino);

    fn fail_io_if_saturated(&self);

    /// Reaches the size of `ino` through a descriptor of `reader`.
    fn size_probe(self: Arc<Self>, reader: Process, ino: Ino) -> Box<dyn SizeProbe>;

    /// Whether a request comes from the daemon itself, as that of [`SizeProbe::refresh`] does.
    fn is_daemon(&self, process: Process) -> bool;

    /// `None` if the daemon cannot tell as whom the kernel sees `process`.
    async fn credentials(&self, process: Process) -> Option<Credentials>;
}

/// The kernel's size of one file, which no notification reports or lowers.
#[async_trait]
pub(crate) trait SizeProbe: Send + Sync {
    /// `None` if the reader has no descriptor that the daemon can see.
    async fn measure(&mut self) -> Option<u64>;

    /// Makes the kernel send a GETATTR, after a measurement. Drops `running` when that has ended.
    fn refresh(&self, running: oneshot::Sender<()>);
}
