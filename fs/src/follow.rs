//! A read replica: a read-only file system that steps from one snapshot of a volume to the next.
//!
//! The replica has no session. It grants locks to its own file system, and a step revokes those whose
//! inodes differ in the next snapshot. Everything else stays in both caches. No lock is granted
//! from the first revocation until the disk is switched, so no program sees the old snapshot after
//! any has seen the new one. After a change of the cache token, all inodes count
//! as different.
//!
//! A step also finds the files that the kernel references and the next snapshot lacks. They stay
//! readable for a time, from the last snapshot that had them.

mod current_disk;

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use blockstore::{VirtualDisk, ids::Volume};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use lockservice::{Holder as _, Locks as _, Mode, Name};
use world::{Time, World};

use self::current_disk::CurrentDisk;
pub use crate::snapshots::retained::DEFAULT_KEEP_DELETED;
use crate::{
    config::Config,
    disk::cache_token::{self, CacheToken},
    error::Error,
    features,
    fs::Fs,
    handover::FsState,
    layout::{
        geometry::{INODE_BYTES, InodeNo},
        inode::Inode,
        span::covering_spans,
        version::{Version, version_of},
    },
    mkfs,
    snapshots::{locks::SnapshotLocks, retained::Snapshot, state::Identity},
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
    /// See [`Self::set_handle`].
    handle: Option<Volume>,
}

impl Follower {
    /// Starts on `snapshot`, which may be `max_lag` behind at the time `expiry`. From then on, calls
    /// wait for a step or a renewal.
    ///
    /// # Errors
    /// If the snapshot has an unknown format or feature, or the disk fails.
    #[world::compile_once]
    pub async fn start(
        world: World,
        (snapshot, expiry): (Arc<dyn VirtualDisk>, Time),
        config: Config,
        max_lag: Duration,
    ) -> Result<Self, Error> {
        let locks = Arc::new(SnapshotLocks::revocable(world.clone(), expiry));
        let disk = Arc::new(CurrentDisk::new(snapshot));
        let fs = Fs::new(world, disk.clone(), locks.clone(), Config { read_only: true, ..config });
        fs.ctx.is_snapshot.store(true, Ordering::Relaxed);
        fs.disable_loans();
        fs.ctx.max_lag.get_or_init(|| max_lag);
        fs.start().await?;
        let token = cache_token::read(&*disk).await?;
        Ok(Self { fs, locks, disk, versions: Versions::new(), token, handle: None })
    }

    /// The file system.
    #[must_use]
    pub const fn fs(&self) -> &Arc<Fs> {
        &self.fs
    }

    /// Sets how long an open file stays readable after the step that deletes it.
    pub fn keep_deleted(&self, keep: Duration) {
        self.fs.retained.lock().keep = keep;
    }

    /// Names the current snapshot, for [`Fs::snapshots_of_deleted_files`].
    pub const fn set_handle(&mut self, handle: Volume) {
        self.handle = Some(handle);
    }

    /// Like [`Fs::restore_references`]. Also moves to the snapshot that the predecessor was on, so that the
    /// kernel's caches stay valid, and returns its handle. `open` gives the disk of a snapshot.
    ///
    /// # Errors
    /// [`Error::Invalid`] if `saved` is not the state of a replica, or as for [`Self::step`].
    pub async fn continue_from(
        &mut self,
        saved: &FsState,
        open: impl Fn(Volume) -> Arc<dyn VirtualDisk>,
    ) -> Result<Volume, Error> {
        let replica = saved.0.replica.as_ref().ok_or(Error::Invalid)?;
        let handle = Volume(replica.snapshot);
        if self.handle != Some(handle) {
            let snapshot = open(handle);
            let features = features::read(&snapshot).await?;
            features::check_supported(features, false)?;
            self.token = cache_token::read(&*snapshot).await?;
            *self.fs.ctx.features.lock() = features;
            self.disk.switch(snapshot);
            self.handle = Some(handle);
        }
        let retain = |(step, handle): (&u64, &u64)| {
            (*step, Snapshot { disk: open(Volume(*handle)), handle: Some(Volume(*handle)) })
        };
        // In this order, because the maintenance task drops the snapshots that no file needs.
        self.fs.restore_references(saved);
        self.fs.retained.lock().snapshots = replica.retained.iter().map(retain).collect();
        let inodes = saved.0.files.iter().map(|file| InodeNo(file.ino)).chain([InodeNo::ROOT]);
        self.locks.restore(inodes.map(InodeNo::lock), Time(saved.0.valid_until));
        Ok(handle)
    }

    /// Makes every call fail from now on, because no snapshot will follow. Logs the `reason`.
    pub fn fail(&self, reason: &str) {
        tracing::error!(reason, "the read replica has stopped, and all calls fail: unmount it");
        // The bound on the lag is the replica's lease. Its end loses nothing, so unmounting succeeds.
        self.fs.ctx.fail(Error::Expired);
        self.locks.abandon();
    }

    /// Extends the use of the current snapshot, because the volume has not changed.
    pub fn renew(&self, expiry: Time) {
        self.locks.renew(expiry);
    }

    /// Switches to `snapshot`. The future must not be dropped unless the file system is unmounted.
    ///
    /// # Errors
    /// If `snapshot` has an unknown feature or cannot be read. The replica then stays where it was.
    #[world::compile_once]
    pub async fn step(
        &mut self,
        snapshot: Arc<dyn VirtualDisk>,
        expiry: Time,
    ) -> Result<(), Error> {
        let features = features::read(&snapshot).await?;
        features::check_supported(features, false)?;
        // A restore can replace the whole file system. It also renews the token.
        let hash_key = mkfs::superblock(&snapshot).await?.hash_key;
        let token = cache_token::read(&*snapshot).await?;
        // With an unreadable token, the replica cannot know what has changed.
        let may_keep = token.is_some() && token == self.token;
        let early = if may_keep { self.locks.granted_names() } else { Vec::new() };
        let mut kept = self.unchanged(&early, &*snapshot).await?;
        let mut is_gone = BTreeMap::new();
        self.find_deleted(&kept, &*snapshot, &mut is_gone).await?;

        self.fs.ctx.state.lock().replica_files.set_stepping(true);
        let all = self.locks.stop_granting();
        if may_keep {
            let late: Vec<Name> =
                all.iter().filter(|name| early.binary_search(name).is_err()).copied().collect();
            // After an error these count as changed.
            kept.extend(self.unchanged(&late, &*snapshot).await.unwrap_or_default());
        }
        let changed: Vec<Name> = all.into_iter().filter(|name| !kept.contains_key(name)).collect();
        self.revoke(&changed).await;
        // From here on, the kernel can get new references only to the inodes that are kept.
        if let Err(error) = self.find_deleted(&kept, &*snapshot, &mut is_gone).await {
            self.fs.ctx.state.lock().replica_files.set_stepping(false);
            self.locks.resume_granting();
            return Err(error);
        }

        self.retain_deleted(&is_gone);
        self.disk.switch(snapshot);
        self.fs.ctx.state.lock().hash_key = hash_key;
        (*self.fs.ctx.features.lock(), self.versions, self.token) = (features, kept, token);
        self.locks.renew(expiry);
        self.locks.resume_granting();
        Ok(())
    }

    /// Adds to `is_gone` whether `next` lacks a file, for each that the kernel references and that
    /// is not `kept`.
    async fn find_deleted(
        &self,
        kept: &Versions,
        next: &dyn VirtualDisk,
        is_gone: &mut BTreeMap<InodeNo, bool>,
    ) -> Result<(), Error> {
        let mut known: Vec<_> = self.fs.ctx.state.lock().replica_files.known().collect();
        known.retain(|(ino, _)| !kept.contains_key(&ino.lock()) && !is_gone.contains_key(ino));
        let inodes: Vec<InodeNo> = known.iter().map(|(ino, _)| *ino).collect();
        let identify =
            |block: &[u8]| Some(Inode::decode(block).ok()?.as_ref().and_then(Identity::of));
        let found = read_inodes(next, &inodes, identify).await?;
        // A damaged inode counts as the same file, so that its reader gets that error.
        let compare = |(ino, identity): (InodeNo, Identity)| {
            (ino, found.get(&ino.lock()).is_some_and(|next| *next != Some(identity)))
        };
        is_gone.extend(known.into_iter().map(compare));
        Ok(())
    }

    /// Ends the current step, and keeps its snapshot for the files that the next one lacks.
    fn retain_deleted(&mut self, is_gone: &BTreeMap<InodeNo, bool>) {
        let gone: Vec<InodeNo> = is_gone.iter().filter(|it| *it.1).map(|it| *it.0).collect();
        let snapshot = Snapshot { disk: self.disk.current(), handle: self.handle.take() };
        let mut retained = self.fs.retained.lock();
        let mut guard = self.fs.ctx.state.lock();
        let state = &mut *guard;
        let now = self.fs.ctx.world.clock.now();
        let step = state.replica_files.finish_step(&gone, &mut state.open_files, now);
        if !gone.is_empty() {
            retained.snapshots.insert(step, snapshot);
        }
    }

    /// The inodes among `names` that a cache has, and that are the same in `next`.
    async fn unchanged(&self, names: &[Name], next: &dyn VirtualDisk) -> Result<Versions, Error> {
        let mut cached = Vec::new();
        for names in names.chunks(INODES_PER_READ as usize) {
            let state = self.fs.ctx.state.lock();
            let is_cached = |ino: &InodeNo| {
                state.cache.has_inode_in_any_form(*ino) || state.open_files.is_referenced(*ino)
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
            self.fs.ctx.state.lock().gates.lift(span, Mode::Shared);
        };
        let spans = stream::iter(covering_spans(names, 1));
        spans.for_each_concurrent(MAX_CONCURRENT_REVOCATIONS, revoke).await;
    }
}

/// Reads the versions of the sorted `inodes`.
async fn read_versions(disk: &dyn VirtualDisk, inodes: &[InodeNo]) -> Result<Versions, Error> {
    read_inodes(disk, inodes, |block| version_of(block).ok()).await
}

/// Reads the sorted `inodes`, and returns what `decode` makes of their blocks.
async fn read_inodes<T: Send>(
    disk: &dyn VirtualDisk,
    inodes: &[InodeNo],
    decode: fn(&[u8]) -> Option<T>,
) -> Result<BTreeMap<Name, T>, Error> {
    let group_of = |ino: &InodeNo| (ino.segment(), ino.index() / INODES_PER_READ);
    let groups: Vec<Vec<InodeNo>> =
        inodes.chunk_by(|one, next| group_of(one) == group_of(next)).map(Vec::from).collect();
    let read = |group: Vec<InodeNo>| async move {
        let start = group[0].address();
        let last = group[group.len() - 1].address();
        let bytes = disk.read(start, last.0 - start.0 + INODE_BYTES).await?;
        let decoded = |ino: &InodeNo| {
            let block = &bytes[(ino.address().0 - start.0) as usize..][..INODE_BYTES as usize];
            Some((ino.lock(), decode(block)?))
        };
        Ok::<_, Error>(group.iter().filter_map(decoded).collect::<Vec<_>>())
    };
    let reads = stream::iter(groups).map(read).buffer_unordered(MAX_CONCURRENT_READS);
    Ok(reads.try_concat().await?.into_iter().collect())
}
