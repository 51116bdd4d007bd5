//! A model of how Linux caches one directory and one file of a FUSE mount. It has the behaviours
//! that `docs/internals/kernel-caches.md` lists, apart from mappings and the directory's lock.

mod connection;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use fuse::{
    Attributes, Caller, Errno, FileSystem as _, Found, Ino, OpenFlags, Process, Result,
    SetAttributes, WriteOptions, page_size,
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
    /// By offset.
    pages: BTreeMap<u64, Vec<u8>>,
    locked: BTreeSet<u64>,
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

    fn visible<'a>(&self, offset: u64, page: &'a [u8]) -> &'a [u8] {
        &page[..self.size.saturating_sub(offset).min(page_size()) as usize]
    }
}

pub(super) struct Model {
    pub(super) mount: Arc<MountedFs>,
    pub(super) ino: Ino,
    cache: Mutex<Cache>,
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
        Arc::new(Self {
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
            cache.pages.iter().any(|(at, page)| cache.visible(*at, page).contains(&0));
        result
    }

    pub(super) fn now(&self) -> Time {
        self.mount.world.clock.now()
    }

    async fn wait_for_page(&self, offset: u64) {
        while self.step(|it| it.locked.contains(&offset)) {
            self.unlocked.notified().await;
        }
    }

    /// Drops the pages in order, and waits for each that is locked.
    async fn drop_pages(&self, range: FileRange) {
        let mut rest = range.whole_pages(page_size()).start()..range.end();
        while let Some(offset) = self.step(|it| {
            it.pages.keys().chain(&it.locked).copied().filter(|at| rest.contains(at)).min()
        }) {
            self.wait_for_page(offset).await;
            self.step(|it| it.pages.remove(&offset));
            rest.start = offset + 1;
        }
    }

    /// Applies the reply to a request that began at `version`.
    async fn apply(&self, version: u64, (new, lifetime): (Attributes, Duration)) {
        let is_resized = self.step(|it| {
            it.version == version && {
                it.version += 1;
                it.valid_until = self.now() + lifetime;
                it.uid = new.uid;
                std::mem::replace(&mut it.size, new.size) != new.size
            }
        });
        if !is_resized {
            return;
        }
        let kept = new.size % page_size();
        let last = new.size - kept;
        if kept > 0 && self.step(|it| it.locked.contains(&last)) {
            self.wait_for_page(last).await;
            pause(self.step(|it| it.stall_before_zeroing)).await;
        }
        self.step(|it| it.pages.get_mut(&last).map(|page| page[kept as usize..].fill(0)));
        self.drop_pages(FileRange::ALL).await;
    }

    async fn fetch(&self, handle: Option<u64>, by: Process, stalls: Stalls) {
        let version = self.step(|it| it.version);
        pause(stalls.before_request).await;
        let reply = self.mount.getattr_by(self.ino, handle, by).await.unwrap();
        pause(stalls.after_reply).await;
        self.apply(version, reply).await;
    }

    pub(super) async fn stat(&self, stalls: Stalls) {
        self.fetch(None, Process::UNKNOWN, stalls).await;
    }

    /// A path walk: checks the directory's permissions, and then uses a cached name.
    pub(super) async fn resolve(&self, name: &[u8]) -> Option<Ino> {
        if self.step(|it| it.directory_valid_until) <= self.now() {
            let (_, lifetime) = self.mount.getattr(Ino::ROOT, None).await.unwrap();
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
        let _lock = self.inode_lock.lock().await;
        if self.step(|it| it.uid) != uid {
            return Err(Errno::PERM);
        }
        pause(stalls.before_request).await;
        let set = SetAttributes { mode: Some(0o4777), ..SetAttributes::default() };
        self.set_attributes(uid, set).await
    }

    /// The kernel never discards this reply.
    async fn set_attributes(&self, uid: u32, set: SetAttributes) -> Result<()> {
        let reply = self.mount.setattr_by(self.ino, process(uid), set, false).await?;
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

    /// Reads the whole file through the page cache, and returns the number of bytes.
    pub(super) async fn read(&self, handle: u64, stalls: Stalls) -> u64 {
        if self.step(|it| it.valid_until) <= self.now() {
            self.fetch(Some(handle), Process::UNKNOWN, stalls).await;
        }
        let mut offset = 0;
        while offset % page_size() == 0 && offset < self.step(|it| it.size) {
            let page = self.page(handle, offset, stalls).await;
            pause(stalls.with_page).await;
            let copied = self.step(|it| it.visible(offset, &page));
            self.step(|it| it.has_exposed_zeros |= copied.contains(&0));
            offset += copied.len() as u64;
        }
        offset
    }

    async fn page(&self, handle: u64, offset: u64, stalls: Stalls) -> Vec<u8> {
        self.wait_for_page(offset).await;
        if let Some(page) = self.step(|it| it.pages.get(&offset).cloned()) {
            return page;
        }
        self.step(|it| it.locked.insert(offset));
        let version = self.step(|it| it.version);
        pause(stalls.before_fill).await;
        let read = self.mount.read_into_cache(
            self.ino,
            handle,
            offset,
            page_size() as u32,
            Process::UNKNOWN,
        );
        let mut page = read.await.unwrap().concat();
        self.step(|it| {
            let end = offset + page.len() as u64;
            if end < it.size.min(offset + page_size()) && it.version == version {
                it.version += 1;
                it.size = end;
            }
            page.resize(page_size() as usize, 0);
            it.pages.insert(offset, page.clone());
            it.locked.remove(&offset);
        });
        self.unlocked.notify_waiters();
        page
    }

    /// A direct append. It raises the size to the end that the kernel had assumed.
    pub(super) async fn append(&self, handle: u64, length: u64, stalls: Stalls) {
        let offset = self.step(|it| it.size);
        let end = offset + length;
        let dropped = if self.step(|it| it.writes_drop_pages) {
            FileRange::new(offset, end)
        } else {
            FileRange::EMPTY
        };
        self.drop_pages(dropped).await;
        pause(stalls.before_request).await;
        let options = WriteOptions { append: true, ..WriteOptions::default() };
        self.mount.write(self.ino, handle, offset, data(length), options).await.unwrap();
        pause(stalls.after_reply).await;
        self.drop_pages(dropped).await;
        self.step(|it| {
            it.expire();
            it.size = it.size.max(end);
        });
    }
}
