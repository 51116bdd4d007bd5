//! The connection to a real kernel: notifications, and the callers' entries in procfs.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use fuse::{
    Descriptor, Ino, Invalidation, InvalidationTimeout, Notifier, Process, Session, SizeHint,
    StaleName,
    internal::{self, Credentials, Walkers},
};
use tokio::sync::oneshot;
use world::{Time, World};

use super::{Abilities, Connection, SizeProbe};

pub(crate) struct Linux {
    world: World,
    notifier: Notifier,
    walkers: Walkers,
    number: Option<u32>,
    shows_all_callers: bool,
}

impl Linux {
    pub(crate) fn new(world: &World, session: &Session) -> Self {
        Self {
            world: world.clone(),
            notifier: session.notifier(),
            walkers: internal::walkers(session),
            number: session.connection(),
            shows_all_callers: internal::can_inspect_all(),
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
            can_prune: self.notifier.can_prune(),
            shows_all_callers: self.shows_all_callers,
        }
    }

    fn can_end_long_lifetimes(&self) -> bool {
        self.walkers.reach_everything() && internal::can_expire_names(&self.notifier)
    }

    async fn invalidate(
        &self,
        ino: Ino,
        what: Invalidation,
        timeout: Duration,
    ) -> Result<(), InvalidationTimeout> {
        self.notifier.invalidate(ino, what, timeout).await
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
        internal::expire_attributes(&self.notifier, ino);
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

    fn size_probe(self: Arc<Self>, reader: Process, ino: Ino) -> Box<dyn SizeProbe> {
        Box::new(Probe { linux: self, reader, ino, descriptor: None })
    }

    fn is_daemon(&self, process: Process) -> bool {
        process.is_daemon()
    }

    async fn credentials(&self, process: Process) -> Option<Credentials> {
        let number = self.number?;
        self.world.blocking(move || Credentials::on_mount(process, number)).await
    }
}

struct Probe {
    linux: Arc<Linux>,
    reader: Process,
    ino: Ino,
    /// That of the latest measurement.
    descriptor: Option<Descriptor>,
}

#[async_trait]
impl SizeProbe for Probe {
    async fn measure(&mut self) -> Option<u64> {
        let Self { reader, ino, .. } = *self;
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

    fn refresh(&self, running: oneshot::Sender<()>) {
        let Some(descriptor) = self.descriptor.clone() else { return };
        self.linux.world.tasks.blocking(Box::new(move || {
            descriptor.refresh();
            drop(running);
        }));
    }
}
