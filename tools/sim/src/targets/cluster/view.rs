//! A mount as its users see it, optionally through a model of the kernel's caches.
//!
//! The model caches as much as a kernel may. Names, including negative entries, and attributes are
//! used until they expire, and file data for as long as the attributes are. Invalidations take
//! effect after a short delay. Races between requests and invalidations belong to the `fuse` and
//! `mount` crates and are not modelled.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use async_trait::async_trait;
use fs::{Attributes, Entry, Error, Fs, InodeNo, KernelCache, Lookup};
use parking_lot::Mutex;
use world::{Time, World};

use super::tree::Tree;

/// The time that an invalidation takes.
const INVALIDATION_DELAY: Duration = Duration::from_millis(2);

/// The kernel's caches for one mount. Each name and attribute has an expiry time.
#[derive(Default)]
struct Caches {
    names: BTreeMap<(InodeNo, Vec<u8>), (Option<Attributes>, Time)>,
    attributes: BTreeMap<InodeNo, (Attributes, Time)>,
    contents: BTreeMap<InodeNo, BTreeMap<(u64, u64), Vec<u8>>>,
}

impl Caches {
    fn insert(&mut self, entry: &Entry) {
        let (ino, new) = (entry.attributes.ino, entry.attributes);
        let old = self.attributes.insert(ino, (new, entry.valid_until));
        let same = |old: &Attributes| old.mtime == new.mtime && old.size == new.size;
        if !old.is_some_and(|(old, _)| same(&old)) {
            self.contents.remove(&ino);
        }
    }

    fn valid_attributes(&self, ino: InodeNo, now: Time) -> Option<Attributes> {
        self.attributes.get(&ino).filter(|(_, until)| now < *until).map(|(cached, _)| *cached)
    }

    fn invalidate(&mut self, ino: InodeNo) {
        self.attributes.remove(&ino);
        self.contents.remove(&ino);
    }
}

/// The simulated kernel of one mount.
pub(super) struct Kernel {
    world: World,
    caches: Mutex<Caches>,
}

#[async_trait]
impl KernelCache for Kernel {
    async fn drop_pages(&self, ino: InodeNo, _size: fs::CurrentSize<'_>) {
        self.world.clock.sleep(INVALIDATION_DELAY).await;
        self.caches.lock().invalidate(ino);
    }

    async fn drop_names(&self, directory: InodeNo) {
        self.world.clock.sleep(INVALIDATION_DELAY).await;
        self.caches.lock().names.retain(|(of, _), _| *of != directory);
    }

    async fn drop_all(&self) {
        self.world.clock.sleep(INVALIDATION_DELAY).await;
        *self.caches.lock() = Caches::default();
    }
}

/// A mounted file system and the kernel above it, if any.
#[derive(Clone)]
pub(super) struct View {
    pub(super) fs: Arc<Fs>,
    kernel: Option<Arc<Kernel>>,
}

impl View {
    /// Wraps `fs`, with a caching kernel if `kernel_caches`.
    pub(super) fn new(world: &World, fs: Arc<Fs>, kernel_caches: bool) -> Self {
        let kernel = kernel_caches
            .then(|| Arc::new(Kernel { world: world.clone(), caches: Mutex::default() }));
        if let Some(kernel) = &kernel {
            fs.attach_kernel(Arc::clone(kernel) as _);
        }
        Self { fs, kernel }
    }

    /// Puts `fs` under the same kernel, whose caches stay.
    pub(super) fn with_fs(&self, fs: Arc<Fs>) -> Self {
        if let Some(kernel) = &self.kernel {
            fs.attach_kernel(Arc::clone(kernel) as _);
        }
        Self { fs, kernel: self.kernel.clone() }
    }

    /// Moves the kernel's references and open files from this failed file system to `next`, in the
    /// same steps as a real mount.
    pub(super) async fn switch_to(&self, next: Arc<Fs>) -> Result<Self, Error> {
        let next = self.with_fs(next);
        next.fs.reopen(&self.fs).await?;
        if let Some(kernel) = &self.kernel {
            kernel.drop_all().await;
        }
        next.fs.inherit(&self.fs);
        Ok(next)
    }

    /// Looks up the workload's directories. A kernel gets no invalidations for inodes that it never
    /// looked up.
    pub(super) async fn walk(&self, tree: &Tree) -> Result<(), Error> {
        if self.kernel.is_some() {
            for dir in tree.dirs.iter().chain([&tree.top]) {
                self.fs.lookup_inode(*dir, None).await?;
            }
        }
        Ok(())
    }

    /// Returns the attributes of the file with this name, if it exists.
    pub(super) async fn lookup(
        &self,
        dir: InodeNo,
        name: &[u8],
    ) -> Result<Option<Attributes>, Error> {
        let Some(kernel) = &self.kernel else {
            return Ok(match self.fs.lookup(dir, name).await? {
                Lookup::Found(entry) => {
                    self.fs.forget(entry.attributes.ino, 1);
                    Some(entry.attributes)
                }
                Lookup::Absent { .. } => None,
            });
        };
        let key = (dir, name.to_vec());
        if let Some((cached, until)) = kernel.caches.lock().names.get(&key)
            && kernel.world.clock.now() < *until
        {
            return Ok(*cached);
        }
        let found = self.fs.lookup(dir, name).await?;
        let mut caches = kernel.caches.lock();
        let cached = match found {
            Lookup::Found(entry) => {
                caches.insert(&entry);
                (Some(entry.attributes), entry.valid_until)
            }
            Lookup::Absent { valid_until } => (None, valid_until),
        };
        caches.names.insert(key, cached);
        Ok(cached.0)
    }

    pub(super) async fn attributes(&self, ino: InodeNo) -> Result<Attributes, Error> {
        let Some(kernel) = &self.kernel else {
            return self.fs.getattr(ino).await.map(|entry| entry.attributes);
        };
        let now = kernel.world.clock.now();
        if let Some(cached) = kernel.caches.lock().valid_attributes(ino, now) {
            return Ok(cached);
        }
        let entry = self.fs.getattr(ino).await?;
        kernel.caches.lock().insert(&entry);
        Ok(entry.attributes)
    }

    pub(super) async fn read(&self, ino: InodeNo, at: u64, length: u64) -> Result<Vec<u8>, Error> {
        let Some(kernel) = &self.kernel else {
            return self.fs.read(ino, at, length).await.map(|pieces| pieces.concat());
        };
        let now = kernel.world.clock.now();
        {
            let caches = kernel.caches.lock();
            let contents =
                caches.valid_attributes(ino, now).and_then(|_| caches.contents.get(&ino));
            if let Some(bytes) = contents.and_then(|contents| contents.get(&(at, length))) {
                return Ok(bytes.clone());
            }
        }
        let bytes = self.fs.read(ino, at, length).await?.concat();
        let mut caches = kernel.caches.lock();
        caches.contents.entry(ino).or_default().insert((at, length), bytes.clone());
        Ok(bytes)
    }

    /// Invalidates a file after this mount changed it.
    pub(super) fn changed(&self, ino: InodeNo) {
        if let Some(kernel) = &self.kernel {
            kernel.caches.lock().invalidate(ino);
        }
    }

    /// Invalidates a name after this mount changed it.
    pub(super) fn renamed(&self, dir: InodeNo, name: &[u8]) {
        if let Some(kernel) = &self.kernel {
            kernel.caches.lock().names.remove(&(dir, name.to_vec()));
        }
    }
}
