//! A model of how Linux caches one directory and one file of a FUSE mount. It has the behaviours
//! that `docs/internals/kernel-caches.md` lists, apart from the directory's lock.

mod connection;
mod folios;
mod writes;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak, atomic::AtomicBool},
    time::Duration,
};

use bytes::Bytes;
use fuse::{
    Attributes, Caller, Errno, FileSystem as _, Found, Ino, OpenFlags, Process, Result,
    SetAttributes, page_size,
};
use parking_lot::Mutex;
use tokio::sync::Notify;
use world::Time;

use super::pause;
use crate::{filesystem::MountedFs, kernel_cache::range::FileRange};

/// For how many milliseconds the thread of a call loses the processor, at each point.
#[derive(Clone, Copy, Default)]
pub(super) struct Stalls {
    pub(super) before_request: u64,
    pub(super) after_reply: u64,
    /// Between locking a page and its READ.
    pub(super) before_fill: u64,
    /// Between finding a page and reading the size.
    pub(super) with_page: u64,
}

#[derive(Default)]
pub(super) struct Cache {
    size: u64,
    uid: u32,
    /// Advances with each reply, write and invalidation. A reply to an earlier request is discarded.
    version: u64,
    pub(super) valid_until: Time,
    /// Whether a call is extending the file. Other replies then change no size.
    is_size_unstable: bool,
    /// Each folio has 2^`folio_order` pages.
    pub(super) folio_order: u32,
    /// The folios that are up to date. They and the following sets go by offset.
    folios: BTreeMap<u64, Vec<u8>>,
    locked: BTreeSet<u64>,
    dirty: BTreeSet<u64>,
    under_write_back: BTreeSet<u64>,
    /// How often the inode's lock was taken.
    inode_locks: u64,
    /// The handle that write-back uses.
    mapped_handle: u64,
    /// The invalidations that are waiting for a folio, by their flag [`fuse::Invalidation::started`].
    blocked: Vec<Arc<AtomicBool>>,
    directory_valid_until: Time,
    names: BTreeMap<Vec<u8>, (Option<Ino>, Time)>,
    /// Whether a `read` could ever have returned a zero. Nobody writes one.
    pub(super) has_exposed_zeros: bool,
    /// Whether a direct write drops its pages before its request, and again before it raises the size.
    pub(super) writes_drop_pages: bool,
    /// Milliseconds between waiting for the last page and zeroing its rest, for any thread.
    pub(super) stall_before_zeroing: u64,
    /// Milliseconds between a measurement of the size and its result.
    pub(super) stall_after_measuring: u64,
    pub(super) hides_callers: bool,
    /// Whether requests wait in the kernel's queue behind a backlog of writes.
    pub(super) delays_requests: bool,
    /// Whether the daemon cannot open the file itself.
    pub(super) is_unreachable: bool,
    /// The next measurements of the size that wait for a lock.
    pub(super) blocked_measurements: u32,
    /// How long the next invalidation waits between dropping the attributes and the pages.
    pub(super) next_invalidation_takes: Duration,
    /// Whether a notification finds no inode with the file's number.
    pub(super) lacks_inode: bool,
}

impl Cache {
    fn expire(&mut self) {
        self.version += 1;
        self.valid_until = Time::ZERO;
    }

    fn visible<'a>(&self, offset: u64, folio: &'a [u8]) -> &'a [u8] {
        &folio[..self.size.saturating_sub(offset).min(folio.len() as u64) as usize]
    }
}

pub(super) struct Model {
    this: Weak<Self>,
    pub(super) mount: Arc<MountedFs>,
    pub(super) ino: Ino,
    cache: Mutex<Cache>,
    /// Signalled when a folio is unlocked, or its write-back ends.
    unlocked: Notify,
    /// Held from the check of a SETATTR until its reply is applied.
    inode_lock: tokio::sync::Mutex<()>,
}

pub(super) fn data(length: u64) -> Bytes {
    vec![1; length as usize].into()
}

fn process(uid: u32) -> Process {
    Caller { uid, gid: uid }.into()
}

impl Model {
    pub(super) fn new(mount: &Arc<MountedFs>, ino: Ino) -> Arc<Self> {
        Arc::new_cyclic(|this| Self {
            this: this.clone(),
            mount: mount.clone(),
            ino,
            cache: Mutex::default(),
            unlocked: Notify::new(),
            inode_lock: tokio::sync::Mutex::default(),
        })
    }

    /// One atomic step. A `read` takes no lock, so it can run between any two.
    pub(super) fn step<T>(&self, apply: impl FnOnce(&mut Cache) -> T) -> T {
        let cache = &mut *self.cache.lock();
        let result = apply(cache);
        cache.has_exposed_zeros |=
            cache.folios.iter().any(|(at, folio)| cache.visible(*at, folio).contains(&0));
        result
    }

    pub(super) fn folio_bytes(&self) -> u64 {
        page_size() << self.step(|it| it.folio_order)
    }

    pub(super) fn now(&self) -> Time {
        self.mount.world.clock.now()
    }

    async fn lock_inode(&self) -> tokio::sync::MutexGuard<'_, ()> {
        let lock = self.inode_lock.lock().await;
        self.step(|it| it.inode_locks += 1);
        lock
    }

    /// A call such as `fsync`, which holds the inode's lock and changes nothing.
    pub(super) async fn hold_inode_lock(&self, millis: u64) {
        let _lock = self.lock_inode().await;
        pause(millis).await;
    }

    /// Applies the reply to a request that began at `version`.
    async fn apply(&self, version: u64, (new, lifetime): (Attributes, Duration)) {
        let is_resized = self.step(|it| {
            it.version == version && !it.is_size_unstable && {
                it.version += 1;
                it.valid_until = self.now() + lifetime;
                it.uid = new.uid;
                std::mem::replace(&mut it.size, new.size) != new.size
            }
        });
        if !is_resized {
            return;
        }
        let kept = new.size % self.folio_bytes();
        let last = new.size - kept;
        if kept > 0 && self.step(|it| it.locked.contains(&last)) {
            self.wait_for_folio(last).await;
            pause(self.step(|it| it.stall_before_zeroing)).await;
        }
        self.step(|it| it.folios.get_mut(&last).map(|folio| folio[kept as usize..].fill(0)));
        self.drop_pages(FileRange::ALL).await;
    }

    async fn fetch(&self, handle: Option<u64>, by: Process, stalls: Stalls) {
        let version = self.step(|it| it.version);
        pause(stalls.before_request).await;
        let reply = self.mount.getattr(self.ino, handle, by).await.unwrap();
        pause(stalls.after_reply).await;
        self.apply(version, reply).await;
    }

    pub(super) async fn stat(&self, stalls: Stalls) {
        self.fetch(None, Process::UNKNOWN, stalls).await;
    }

    /// A path walk: checks the directory's permissions, and then uses a cached name.
    pub(super) async fn resolve(&self, name: &[u8]) -> Option<Ino> {
        if self.step(|it| it.directory_valid_until) <= self.now() {
            let (_, lifetime) =
                self.mount.getattr(Ino::ROOT, None, Process::UNKNOWN).await.unwrap();
            self.step(|it| it.directory_valid_until = self.now() + lifetime);
        }
        if let Some((target, until)) = self.step(|it| it.names.get(name).copied())
            && self.now() < until
        {
            return target;
        }
        let version = self.step(|it| it.version);
        let (target, lifetime) = match self.mount.lookup(Ino::ROOT, name).await.unwrap() {
            Found::Nothing(lifetime) => (None, lifetime),
            Found::Entry(entry) => {
                self.apply(version, (entry.attributes, entry.attributes_for)).await;
                (Some(entry.attributes.ino), entry.name_for)
            }
        };
        self.step(|it| it.names.insert(name.to_vec(), (target, self.now() + lifetime)));
        target
    }

    /// Checks the cached owner, even if the attributes are invalid.
    pub(super) async fn fchmod(&self, uid: u32, stalls: Stalls) -> Result<()> {
        let _lock = self.lock_inode().await;
        if self.step(|it| it.uid) != uid {
            return Err(Errno::PERM);
        }
        pause(stalls.before_request).await;
        let set = SetAttributes { mode: Some(0o4777), ..SetAttributes::default() };
        self.set_attributes(uid, set, stalls).await
    }

    /// The kernel never discards this reply.
    async fn set_attributes(&self, uid: u32, set: SetAttributes, stalls: Stalls) -> Result<()> {
        let reply = self.mount.setattr(self.ino, process(uid), set, false).await?;
        pause(stalls.after_reply).await;
        self.apply(self.step(|it| it.version), reply).await;
        Ok(())
    }

    pub(super) async fn open(&self, appends: bool) -> u64 {
        let flags =
            OpenFlags { read: !appends, write: appends, append: appends, ..OpenFlags::default() };
        let opened = self.mount.open(self.ino, flags).await.unwrap();
        assert_eq!(opened.direct, appends);
        opened.handle
    }

    /// Opens the file for reading and writing, and so for mappings.
    pub(super) async fn open_mapped(&self) -> u64 {
        let flags = OpenFlags { read: true, write: true, ..OpenFlags::default() };
        let handle = self.mount.open(self.ino, flags).await.unwrap().handle;
        self.step(|it| it.mapped_handle = handle);
        handle
    }
}
