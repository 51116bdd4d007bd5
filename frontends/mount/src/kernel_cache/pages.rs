//! Keeps the kernel's pages and sizes of files correct through this mount's own replies
//! (`docs/internals/kernel-caches.md#file-sizes`). Revocations are in [`crate::kernel_cache::invalidate`].

use std::sync::Arc;

use fuse::{Ino, Process, SetAttributes, WriteOptions};
use world::World;

use crate::{
    convert::ino_in,
    kernel_cache::{
        in_flight::InFlightIo,
        inodes::LookupCounts,
        kernel::{Kernel, SizeProbe},
        pages::size_hints::SizeHints,
        range::FileRange,
    },
    sessions::{KnownFiles as _, Sessions},
};

mod direct_writes;
mod drop;
mod overshoot;
mod read;
mod size;
pub(crate) mod size_hints;
mod zeroing;

pub(crate) use self::drop::Pages;

pub(crate) struct PageCache {
    world: World,
    sessions: Arc<Sessions>,
    lookups: Arc<LookupCounts>,
    kernel: Arc<Kernel>,
    pub(crate) in_flight: Arc<InFlightIo>,
    pub(crate) size_hints: Arc<SizeHints>,
    probes: read::Probes,
    direct_writes: direct_writes::DirectWrites,
    suspects: zeroing::Suspects,
}

impl PageCache {
    pub(crate) fn new(
        world: &World,
        sessions: &Arc<Sessions>,
        lookups: &Arc<LookupCounts>,
        kernel: &Arc<Kernel>,
    ) -> Self {
        Self {
            world: world.clone(),
            sessions: Arc::clone(sessions),
            lookups: Arc::clone(lookups),
            kernel: Arc::clone(kernel),
            in_flight: Arc::new(InFlightIo::new(fuse::page_size())),
            size_hints: Arc::new(SizeHints::new(Arc::clone(lookups))),
            probes: read::Probes::default(),
            direct_writes: direct_writes::DirectWrites::default(),
            suspects: zeroing::Suspects::default(),
        }
    }

    /// Notes the arrival of a write by a program. Returns the size that the kernel has for certain.
    pub(crate) fn note_write(&self, ino: Ino, options: WriteOptions) -> u64 {
        let clock = &self.world.clock;
        let known = self.lookups.with(ino, |inode| {
            inode.file.note_serialized_request();
            if options.append {
                inode.sharing.note_shared(clock.now());
                inode.sharing.note_mtime(clock.wall());
            } else {
                inode.sharing.note_own_change(clock.now());
            }
            inode.file.min_size()
        });
        known.unwrap_or(0)
    }

    fn size_probe(&self, reader: Process, ino: Ino) -> Option<Box<dyn SizeProbe>> {
        Some(Arc::clone(self.kernel.notifier.get()?).size_probe(reader, self.lookups.file(ino)?))
    }

    pub(crate) fn invalidate_attributes(&self, ino: Ino) -> impl Future<Output = ()> + use<> {
        self.invalidate_pages(ino, FileRange::EMPTY)
    }

    /// Invalidates a range of a file's pages, and its attributes.
    pub(crate) fn invalidate_pages(
        &self,
        ino: Ino,
        range: FileRange,
    ) -> impl Future<Output = ()> + use<> {
        Pages::new(self, ino, range).invalidate()
    }

    /// Makes the kernel write back earlier stores through mappings before an mtime is set. Their
    /// write-back updates the mtime, and would otherwise overwrite the new value later.
    pub(crate) async fn flush_stores_before_setattr(&self, ino: Ino, set: &SetAttributes) {
        // The kernel blocks the write-back of a file during a truncation, so this would deadlock.
        let truncates = set.size.is_some();
        if set.mtime.is_some()
            && !truncates
            && self.sessions.fs().may_have_dirty_mappings(ino_in(ino))
        {
            self.invalidate_pages(ino, FileRange::ALL).await;
        }
    }
}
