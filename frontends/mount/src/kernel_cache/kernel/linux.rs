//! The connection to a real kernel: notifications, the callers' entries in procfs, and the daemon's
//! own system calls.

use std::{
    io::ErrorKind::{NotFound, PermissionDenied},
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use fs::FileId;
use fuse::{
    Credentials, Descriptor, Ino, Invalidation, InvalidationTimeout, Notifier, OwnCall, Process,
    Session, SizeHint, StaleName, WalkedInode, Walkers,
};
use tokio::sync::{oneshot, watch};
use world::{Time, Wall, World};

use super::{
    Abilities, Alias, Connection, LockHolder, Measurement, SizeProbe,
    file_aliases::{AliasGuard, FileAliases},
};
use crate::convert::{ino_in, ino_out};

/// How often to check whether a call of a [`Probe`] waits for a lock of the kernel.
const PROBE_CHECK_INTERVAL: Duration = Duration::from_millis(1);
/// The same for a SETATTR. It is longer, so that a brief wait causes no refusal of a hidden caller.
const SETATTR_CHECK_INTERVAL: Duration = Duration::from_millis(15);

pub(crate) struct Linux {
    world: World,
    notifier: Notifier,
    walkers: Walkers,
    aliases: FileAliases,
    number: Option<u32>,
    shows_all_callers: bool,
    has_large_folios: bool,
}

impl Linux {
    pub(crate) fn new(world: &World, session: &Session) -> Self {
        Self {
            world: world.clone(),
            notifier: session.notifier(),
            walkers: session.walkers(),
            aliases: FileAliases::default(),
            number: session.connection(),
            shows_all_callers: fuse::can_inspect_all(),
            has_large_folios: fuse::has_large_folios(),
        }
    }
}

#[async_trait]
impl Connection for Linux {
    fn abilities(&self) -> Abilities {
        Abilities {
            maps_direct_files: self.notifier.maps_direct_files(),
            detects_late_setattr_replies: self.notifier.detects_late_setattr_replies(),
            drops_before_writing: self.notifier.drops_pages_before_direct_write(),
            waits_for_write_back: self.notifier.waits_for_write_back(),
            has_large_folios: self.has_large_folios,
            can_prune: self.notifier.can_prune(),
            shows_all_callers: self.shows_all_callers,
            has_path: self.walkers.reach_mount(),
            has_foreign_ids: !fuse::has_own_thread_ids(),
        }
    }

    fn can_end_long_lifetimes(&self) -> bool {
        self.walkers.reach_everything() && self.notifier.can_expire_names()
    }

    async fn invalidate(
        &self,
        ino: Ino,
        what: Invalidation,
        timeout: Duration,
    ) -> Result<(), InvalidationTimeout> {
        self.notifier.invalidate(ino, what, timeout).await
    }

    fn is_blocked(&self, invalidation: &Invalidation) -> bool {
        invalidation.is_blocked()
    }

    async fn invalidate_names(
        &self,
        directory: Ino,
        names: Vec<StaleName>,
        deadline: Time,
    ) -> Result<(), InvalidationTimeout> {
        self.notifier.invalidate_names(directory, names, deadline).await
    }

    fn expire_attributes(&self, ino: Ino) {
        self.notifier.expire_attributes(ino);
    }

    async fn send_size_hint(&self, ino: Ino, size: SizeHint, timeout: Duration) {
        self.notifier.send_size_hint(ino, size, timeout).await;
    }

    async fn prune(&self, inodes: Vec<Ino>) {
        self.notifier.prune(inodes).await;
    }

    async fn wait_for_queued_requests(&self) {
        self.notifier.wait_for_queued_requests(Time::NEVER).await;
    }

    fn fail_truncation(&self, ino: Ino) {
        self.notifier.fail_truncation(ino);
    }

    fn fail_io_if_saturated(&self) {
        self.notifier.fail_io_if_saturated();
    }

    fn delays_requests(&self) -> bool {
        self.notifier.delays_requests()
    }

    fn size_probe(self: Arc<Self>, reader: Process, file: FileId) -> Box<dyn SizeProbe> {
        let urgency = self.notifier.begin_urgency();
        Box::new(Probe {
            linux: self,
            reader,
            file,
            descriptor: None,
            opening: None,
            _urgency: urgency,
        })
    }

    async fn set_atime(
        &self,
        inode: WalkedInode,
        is_directory: bool,
        atime: Wall,
        blocked: &watch::Sender<()>,
    ) -> bool {
        let Some(walker) = self.walkers.start().await else { return false };
        let file = FileId { ino: ino_in(inode.ino), generation: inode.generation };
        let alias = Alias { file, is_for_size: false };
        let (aliased, _alias) =
            (!is_directory).then(|| self.aliases.add(&self.world, alias)).unzip();
        let mut call = walker.set_atime(aliased.unwrap_or(inode), atime);
        loop {
            match call.finish_unless_blocked(SETATTR_CHECK_INTERVAL, || true).await {
                Some(result) => return result.inspect_err(report).is_ok(),
                None => blocked.send_replace(()),
            }
        }
    }

    fn take_alias(&self, name: &[u8]) -> Option<fuse::Result<Alias>> {
        self.aliases.take(name)
    }

    fn is_daemon(&self, process: Process) -> bool {
        process.is_daemon()
    }

    async fn credentials(&self, process: Process) -> Option<Credentials> {
        let number = self.number?;
        self.world.blocking(move || Credentials::on_mount(process, number)).await
    }

    async fn may_honour_set_id(&self, process: Process) -> bool {
        let Some(number) = self.number else { return true };
        self.world.blocking(move || process.may_honour_set_id(number)).await
    }
}

fn report(error: &std::io::Error) {
    tracing::debug!(%error, "a call of the daemon on its own mount failed");
}

struct Probe {
    linux: Arc<Linux>,
    reader: Process,
    file: FileId,
    /// That of the latest measurement.
    descriptor: Option<Descriptor>,
    opening: Option<(OwnCall<Descriptor>, AliasGuard)>,
    /// A READ fails if the probe's own requests are late.
    _urgency: fuse::Urgency,
}

impl Probe {
    /// Measures through the known descriptor, or one of the reader.
    async fn measure_open_file(&mut self) -> Option<u64> {
        let (reader, ino) = (self.reader, ino_out(self.file.ino));
        let number = self.linux.number?;
        let known = self.descriptor.take();
        let measure = move || {
            let measure = |it: Descriptor| Some((it.cached_size()?, it));
            known.and_then(measure).or_else(|| measure(Descriptor::find(reader, number, ino)?))
        };
        let (size, descriptor) = self.linux.world.blocking(measure).await?;
        self.descriptor = Some(descriptor);
        Some(size)
    }

    async fn begin_opening(&self) -> Option<(OwnCall<Descriptor>, AliasGuard)> {
        let Linux { world, walkers, aliases, .. } = &*self.linux;
        let (file, alias) = aliases.add(world, Alias { file: self.file, is_for_size: true });
        Some((walkers.start().await?.open_file(file), alias))
    }
}

#[async_trait]
impl SizeProbe for Probe {
    async fn measure(&mut self) -> Measurement {
        if self.opening.is_none() {
            if let Some(size) = self.measure_open_file().await {
                return Measurement::Size(size);
            }
            self.opening = self.begin_opening().await;
        }
        let Some((call, _)) = &mut self.opening else { return Measurement::Unreachable };
        let Some(opened) = call.finish_unless_blocked(PROBE_CHECK_INTERVAL, || true).await else {
            return Measurement::Blocked;
        };
        self.opening = None;
        match opened.inspect_err(report) {
            Ok(descriptor) => self.descriptor = Some(descriptor),
            Err(error) if matches!(error.kind(), NotFound | PermissionDenied) => {
                return Measurement::Unreachable;
            }
            Err(_) => return Measurement::Blocked,
        }
        self.measure_open_file().await.map_or(Measurement::Blocked, Measurement::Size)
    }

    fn refresh(&self, running: oneshot::Sender<()>) {
        let Some(descriptor) = self.descriptor.clone() else { return };
        let linux = Arc::clone(&self.linux);
        self.linux.world.spawn("refresh size", async move {
            if let Some(walker) = linux.walkers.start().await {
                let _ = walker.refresh(descriptor).finish().await;
            }
            drop(running);
        });
    }

    async fn find_lock_holder(&mut self) -> Option<LockHolder> {
        let Measurement::Size(_) = self.measure().await else { return None };
        let mut call = self.linux.walkers.start().await?.pass_inode_lock(self.descriptor.take()?);
        if call.finish_unless_blocked(PROBE_CHECK_INTERVAL, || true).await.is_some() {
            return None;
        }
        Some(Box::new(call.watch_sleep()?))
    }
}
