//! A read replica: a read-only file system that steps from one snapshot of a volume to the next.
//!
//! The replica has no session. It grants locks to its own file system, and a step revokes those whose
//! inodes differ in the next snapshot. Everything else stays in both caches. No lock is granted
//! from the first revocation until the disk is switched, so no program sees the old snapshot after
//! any has seen the new one. After a change of the cache token, all inodes count
//! as different.

mod current_disk;

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use blockstore::VirtualDisk;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use lockservice::{Holder as _, Mode, Name};
use world::{Time, World};

use self::current_disk::CurrentDisk;
use crate::{
    cache::snapshot_locks::SnapshotLocks,
    cache_token::{self, CacheToken},
    config::Config,
    error::Error,
    features,
    fs::Fs,
    layout::{
        geometry::{INODE_BYTES, InodeNo},
        version::{Version, version_of},
    },
    span::covering_spans,
};

/// Inodes are compared in aligned groups of at most this many, with one read for each group.
const INODES_PER_READ: u32 = 512;
const MAX_CONCURRENT_READS: usize = 8;
const MAX_CONCURRENT_REVOCATIONS: usize = 32;

/// The version of each inode. A damaged inode has none.
type Versions = BTreeMap<Name, Version>;

/// A read replica. Its file system needs no [`Fs::close`].
pub struct Follower {
    fs: Arc<Fs>,
    locks: Arc<SnapshotLocks>,
    disk: Arc<CurrentDisk>,
    /// The versions in the current snapshot of the inodes that the last step kept.
    versions: Versions,
    /// The cache token of the current snapshot, unless it is unreadable.
    token: Option<CacheToken>,
}

impl Follower {
    /// Starts on `snapshot`, which may be `max_lag` behind at the time `expiry`. From then on, calls
    /// wait for a step or a renewal.
    ///
    /// # Errors
    /// If the snapshot has an unknown format or feature, or the disk fails.
    pub async fn start(
        world: World,
        (snapshot, expiry): (Arc<dyn VirtualDisk>, Time),
        config: Config,
        max_lag: Duration,
    ) -> Result<Self, Error> {
        let locks = Arc::new(SnapshotLocks::revocable(world.clone(), expiry));
        let disk = Arc::new(CurrentDisk::new(snapshot));
        let fs = Fs::new(world, disk.clone(), locks.clone(), Config { read_only: true, ..config });
        fs.is_snapshot.store(true, Ordering::Relaxed);
        fs.disable_loans();
        fs.max_lag.get_or_init(|| max_lag);
        fs.start().await?;
        let token = cache_token::read(&*disk).await?;
        Ok(Self { fs, locks, disk, versions: Versions::new(), token })
    }

    /// The file system.
    #[must_use]
    pub const fn fs(&self) -> &Arc<Fs> {
        &self.fs
    }

    /// Extends the use of the current snapshot, because the volume has not changed.
    pub fn renew(&self, expiry: Time) {
        self.locks.renew(expiry);
    }

    /// Switches to `snapshot`. The future must not be dropped unless the file system is unmounted.
    ///
    /// # Errors
    /// If `snapshot` has an unknown feature or cannot be read. The replica then stays where it was.
    pub async fn step(
        &mut self,
        snapshot: Arc<dyn VirtualDisk>,
        expiry: Time,
    ) -> Result<(), Error> {
        let features = features::read(&snapshot).await?;
        features::check_supported(features, false)?;
        let token = cache_token::read(&*snapshot).await?;
        // With an unreadable token, the replica cannot know what has changed.
        let may_keep = token.is_some() && token == self.token;
        let early = if may_keep { self.locks.granted() } else { Vec::new() };
        let mut kept = self.unchanged(&early, &*snapshot).await?;

        let all = self.locks.stop_granting();
        if may_keep {
            let late: Vec<Name> =
                all.iter().filter(|name| early.binary_search(name).is_err()).copied().collect();
            // After an error these count as changed.
            kept.extend(self.unchanged(&late, &*snapshot).await.unwrap_or_default());
        }
        let changed: Vec<Name> = all.into_iter().filter(|name| !kept.contains_key(name)).collect();
        self.revoke(&changed).await;

        self.disk.switch(snapshot);
        (*self.fs.features.lock(), self.versions, self.token) = (features, kept, token);
        self.locks.renew(expiry);
        self.locks.resume_granting();
        Ok(())
    }

    /// The inodes among `names` that a cache has, and that are the same in `next`.
    async fn unchanged(&self, names: &[Name], next: &dyn VirtualDisk) -> Result<Versions, Error> {
        let mut cached = Vec::new();
        for names in names.chunks(INODES_PER_READ as usize) {
            let state = self.fs.state.lock();
            let is_cached = |ino: &InodeNo| {
                state.cache.inode(*ino).is_some() || state.open_files.is_referenced(*ino)
            };
            cached
                .extend(names.iter().filter_map(|name| InodeNo::of_lock(*name)).filter(is_cached));
        }
        let is_new = |ino: &InodeNo| !self.versions.contains_key(&ino.lock());
        let new: Vec<InodeNo> = cached.iter().copied().filter(is_new).collect();
        // The current snapshot may have been deleted. Those inodes then count as changed.
        let first_seen = read_versions(&*self.disk, &new).await.unwrap_or_default();
        let mut versions = read_versions(next, &cached).await?;
        versions.retain(|name, version| {
            self.versions.get(name).or_else(|| first_seen.get(name)) == Some(version)
        });
        Ok(versions)
    }

    async fn revoke(&self, names: &[Name]) {
        self.locks.begin_revocation(names);
        let revoke = |span| async move {
            self.fs.revoke(span, None).await;
            self.locks.release(span);
            self.fs.state.lock().gates.lift(span, Mode::Shared);
        };
        let spans = stream::iter(covering_spans(names, 1));
        spans.for_each_concurrent(MAX_CONCURRENT_REVOCATIONS, revoke).await;
    }
}

/// Reads the versions of the sorted `inodes`.
async fn read_versions(disk: &dyn VirtualDisk, inodes: &[InodeNo]) -> Result<Versions, Error> {
    let group_of = |ino: &InodeNo| (ino.segment(), ino.index() / INODES_PER_READ);
    let groups: Vec<Vec<InodeNo>> =
        inodes.chunk_by(|one, next| group_of(one) == group_of(next)).map(Vec::from).collect();
    let read = |group: Vec<InodeNo>| async move {
        let (start, last) = (group[0].address(), group[group.len() - 1].address());
        let bytes = disk.read(start, last.0 - start.0 + INODE_BYTES).await?;
        let version = |ino: &InodeNo| {
            let block = &bytes[(ino.address().0 - start.0) as usize..][..INODE_BYTES as usize];
            Some((ino.lock(), version_of(block).ok()?))
        };
        Ok::<_, Error>(group.iter().filter_map(version).collect::<Vec<_>>())
    };
    let reads = stream::iter(groups).map(read).buffer_unordered(MAX_CONCURRENT_READS);
    Ok(reads.try_concat().await?.into_iter().collect())
}

impl Fs {
    /// For a read replica, the age of the oldest change that it may lack.
    #[must_use]
    pub fn lag(&self) -> Option<Duration> {
        let max_lag = *self.max_lag.get()?;
        Some((self.world.clock.now() + max_lag).since(self.locks.valid_until()))
    }

    /// Whether this is a read replica. Writers cannot know its open files, so they may free those, and
    /// use their inode numbers again.
    #[must_use]
    pub fn is_follower(&self) -> bool {
        self.max_lag.get().is_some()
    }

    /// The generation of `ino`. Does not wait for a revocation while the inode is cached.
    ///
    /// # Errors
    /// [`Error::Stale`] if the inode was freed.
    pub async fn generation(&self, ino: InodeNo) -> Result<u64, Error> {
        let cached = self.state.lock().cache.inode(ino).map(|cached| cached.inode.generation);
        match cached {
            Some(generation) => Ok(generation.into()),
            None => Ok(self.getattr(ino).await?.attributes.generation),
        }
    }
}
