//! The hidden directory `.snapshots`, and the operations on the files below it.
//!
//! The inode number of such a file has the snapshot's id in its spare bits. Each reading operation
//! passes these numbers on to the snapshot's file system, and every change fails because their lock
//! cannot be held. A snapshot frees nothing, so references and open files are not counted.

mod past;
mod present;
mod revoked;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{
    FutureExt as _,
    future::{BoxFuture, ready},
};

use crate::{
    bug::Bug,
    error::Error,
    fs::Fs,
    layout::geometry::InodeNo,
    snapshots::list::SeenList,
    types::{Attributes, DirEntry, Entry, InodeFlags, Kind, Lookup, Statx},
};

const NAME: &[u8] = b".snapshots";
/// How long the kernel may cache names and attributes within a snapshot. Nothing tells a mount of
/// a deleted snapshot.
const CACHE_LIFETIME: Duration = Duration::from_secs(1);
/// The cookie of a snapshot is its id plus the cookies of `.` and `..`.
const DOT_COOKIES: u64 = 2;
/// The most directories above another. A damaged tree may have a cycle.
const MAX_DEPTH: usize = 4096;

/// Boxed, because the operations call themselves on the snapshot's file system.
type Reply<'a, T> = BoxFuture<'a, Result<T, Error>>;

/// The directory `.snapshots` of a file system, and everything below it.
pub(super) struct SnapshotTree<'a> {
    pub fs: &'a Fs,
}

impl SnapshotTree<'_> {
    /// Runs `operation` in the snapshot of `ino`, on the inode's number there.
    fn in_snapshot<'a, T, F>(
        &'a self,
        ino: InodeNo,
        operation: impl FnOnce(Arc<Fs>, InodeNo) -> F + Send + 'a,
    ) -> Reply<'a, T>
    where
        F: Future<Output = Result<T, Error>> + Send,
    {
        Box::pin(async move {
            let (id, inner) = ino.split_snapshot().ok_or(Error::IsDirectory)?;
            match operation(self.snapshot(id).await?, inner).await {
                Err(Error::Disk(blockstore::Error::Invalid(_))) => Err(Error::Stale),
                result => result,
            }
        })
    }

    pub(super) fn read(&self, ino: InodeNo, at: u64, length: u64) -> Reply<'_, Vec<Bytes>> {
        self.in_snapshot(ino, async move |fs, ino| fs.read(ino, at, length).await)
    }

    pub(super) fn readlink(&self, ino: InodeNo) -> Reply<'_, Bytes> {
        self.in_snapshot(ino, async move |fs, ino| fs.readlink(ino).await)
    }

    pub(super) fn seek(&self, ino: InodeNo, at: u64, hole: bool) -> Reply<'_, u64> {
        self.in_snapshot(ino, async move |fs, ino| fs.seek(ino, at, hole).await)
    }

    pub(super) fn hosts(
        &self,
        ino: InodeNo,
        from: u64,
        to: u64,
    ) -> Reply<'_, BTreeMap<String, u64>> {
        self.in_snapshot(ino, async move |fs, ino| fs.hosts(ino, from, to).await)
    }

    pub(super) fn getxattr<'a>(&'a self, ino: InodeNo, name: &'a [u8]) -> Reply<'a, Bytes> {
        if ino == InodeNo::SNAPSHOTS {
            return ready(Err(Error::NoAttribute)).boxed();
        }
        self.in_snapshot(ino, async move |fs, ino| fs.getxattr(ino, name).await)
    }

    pub(super) fn listxattr(&self, ino: InodeNo) -> Reply<'_, Vec<Vec<u8>>> {
        if ino == InodeNo::SNAPSHOTS {
            return ready(Ok(Vec::new())).boxed();
        }
        self.in_snapshot(ino, async move |fs, ino| fs.listxattr(ino).await)
    }

    /// Whether the absent `name` in `directory` may stand for `.snapshots`.
    pub(super) fn is_snapshots_name(&self, directory: InodeNo, name: &[u8]) -> bool {
        name == NAME && directory == self.fs.snapshots.directory()
    }

    /// Looks up a name below `.snapshots`, or `.snapshots` itself. That directory exists only while
    /// there is a snapshot, so a volume without one can get an ordinary entry of this name.
    pub(super) fn lookup<'a>(&'a self, parent: InodeNo, name: &'a [u8]) -> Reply<'a, Lookup> {
        Box::pin(async move {
            let root = self.fs.snapshots.directory();
            let found = match (parent.split_snapshot(), name) {
                (_, b".") => Some(parent),
                (None, b"..") => return self.fs.lookup(root, b".").await,
                (Some((_, inner)), b"..") if inner == root => Some(InodeNo::SNAPSHOTS),
                (Some(_), _) => {
                    let resolve = async |fs: Arc<Fs>, parent| match name {
                        b".." => Ok(Some(fs.driver.run(|tx| Ok(tx.live(parent)?.parent)).await?)),
                        _ => Ok(fs.resolve_name(parent, name).await?.map(|(ino, _)| ino)),
                    };
                    let found =
                        self.in_snapshot(parent, resolve).await?.map(|it| it.beside(parent));
                    found.inspect(|ino| self.fs.snapshots.origins.lock().record(*ino, parent, name))
                }
                (None, _) => return self.lookup_in_list(parent, name).await,
            };
            Ok(match found {
                Some(ino) => Lookup::Found(self.statx(ino).await?.entry),
                None => Lookup::Absent { valid_until: self.fs.ctx.world.clock.now() },
            })
        })
    }

    pub(super) fn statx(&self, ino: InodeNo) -> Reply<'_, Statx> {
        Box::pin(async move {
            if ino == InodeNo::SNAPSHOTS {
                return self.statx_of_list(&self.list_with(|_| true).await?).await;
            }
            let statx = self.in_snapshot(ino, async |fs, ino| fs.statx(ino).await).await?;
            Ok(Statx { entry: self.entry_beside(ino, statx.entry), ..statx })
        })
    }

    pub(super) fn readdir(
        &self,
        ino: InodeNo,
        cookie: u64,
        max: usize,
        plus: bool,
    ) -> Reply<'_, Vec<DirEntry>> {
        if ino == InodeNo::SNAPSHOTS {
            return self.list_snapshots_directory(cookie, max).boxed();
        }
        self.in_snapshot(ino, async move |fs, directory| {
            let mut entries = fs.readdir(directory, cookie, max, plus).await?;
            for entry in &mut entries {
                entry.entry.iter().for_each(|_| fs.forget(entry.ino, 1));
                entry.entry = entry.entry.map(|found| self.entry_beside(ino, found));
                let leaves = entry.name == ".." && directory == self.fs.snapshots.directory();
                entry.ino = if leaves { InodeNo::SNAPSHOTS } else { entry.ino.beside(ino) };
                if entry.entry.is_some() {
                    self.fs.snapshots.origins.lock().record(entry.ino, ino, &entry.name);
                }
            }
            Ok(entries)
        })
    }

    async fn list_snapshots_directory(
        &self,
        after: u64,
        max: usize,
    ) -> Result<Vec<DirEntry>, Error> {
        let root = self.fs.snapshots.directory();
        let mut listed = vec![(1, ".".to_owned(), InodeNo::SNAPSHOTS), (2, "..".to_owned(), root)];
        let list = self.list_snapshots().await?;
        for (id, name) in &*list.snapshots {
            let cookie = u64::from(*id) + DOT_COOKIES;
            if cookie > after && listed.len() < max.saturating_add(2) {
                listed.extend(
                    self.root_in_snapshot(*id).await?.map(|ino| (cookie, name.clone(), ino)),
                );
            }
        }
        let entry = |(cookie, name, ino): (u64, String, InodeNo)| DirEntry {
            ino,
            kind: Kind::Directory,
            name: Bytes::from(name),
            cookie,
            entry: None,
        };
        Ok(listed.into_iter().filter(|(cookie, ..)| *cookie > after).take(max).map(entry).collect())
    }

    /// Reads the current list.
    async fn list_snapshots(&self) -> Result<SeenList, Error> {
        let Some(source) = self.fs.snapshots.source() else { return Ok(SeenList::default()) };
        let clock = &self.fs.ctx.world.clock;
        let read_at = clock.now();
        let snapshots = source.list().await?.into();
        let valid_until = read_at + source.list_lifetime();
        let listed = SeenList { snapshots, modified: clock.wall(), read_at, valid_until };
        let mut seen = self.fs.snapshots.seen.lock();
        let newest = listed.after(seen.take());
        Ok(seen.insert(newest).clone())
    }

    /// The cached list if it is fresh and `has_wanted`, otherwise the current one. A snapshot is
    /// therefore never missing because of the cache.
    async fn list_with(
        &self,
        has_wanted: impl Fn(&SeenList) -> bool + Send + Sync,
    ) -> Result<SeenList, Error> {
        let (world, snapshots) = (&self.fs.ctx.world, &self.fs.snapshots);
        let cached = || {
            let seen = snapshots.seen.lock().clone();
            seen.filter(|seen| seen.is_fresh(world.clock.now()) && has_wanted(seen))
        };
        if let Some(seen) = cached() {
            return Ok(seen);
        }
        // A request that takes longer than the lifetime returns nothing that others can use.
        let lifetime = snapshots.source().map_or(Duration::ZERO, |source| source.list_lifetime());
        let _renewal = world.until(world.clock.now() + lifetime, snapshots.renewal.lock()).await;
        match cached() {
            Some(seen) => Ok(seen),
            None => self.list_snapshots().await,
        }
    }

    /// Looks up `.snapshots` in the mount's root, or the name of a snapshot. The kernel may cache
    /// the result only for as long as the list is valid.
    async fn lookup_in_list(&self, parent: InodeNo, name: &[u8]) -> Result<Lookup, Error> {
        let (list, found) = if parent == InodeNo::SNAPSHOTS {
            let list = self.list_with(|list| list.find(name).is_some()).await?;
            let found = match list.find(name) {
                Some(id) => self.root_in_snapshot(id).await?,
                None => None,
            };
            (list, found)
        } else {
            let list = self.list_with(|list| !list.snapshots.is_empty()).await?;
            let found = (!list.snapshots.is_empty()).then_some(InodeNo::SNAPSHOTS);
            (list, found)
        };
        let mut entry = match found {
            None => return Ok(Lookup::Absent { valid_until: self.fs.ctx.world.clock.now() }),
            Some(InodeNo::SNAPSHOTS) => self.statx_of_list(&list).await?.entry,
            Some(ino) => self.statx(ino).await?.entry,
        };
        if !Bug::SnapshotNameCached.is_enabled() {
            entry.valid_until = entry.valid_until.min(list.valid_until);
        }
        Ok(Lookup::Found(entry))
    }

    /// The attributes of `.snapshots`.
    async fn statx_of_list(&self, list: &SeenList) -> Result<Statx, Error> {
        let root = self.fs.statx(self.fs.snapshots.directory()).await?;
        let attributes = Attributes {
            ino: InodeNo::SNAPSHOTS,
            generation: 0,
            kind: Kind::Directory,
            mode: root.entry.attributes.mode & !0o7777 | 0o555,
            nlink: 1,
            size: 0,
            blocks: 0,
            atime: list.modified,
            mtime: list.modified,
            ctime: list.modified,
            ..root.entry.attributes
        };
        // The kernel and NFS clients keep a listing until the modification time changes.
        let entry = Entry { attributes, valid_until: list.valid_until.min(root.entry.valid_until) };
        Ok(Statx { entry, flags: InodeFlags::default(), ..root })
    }

    /// The mount's root in a snapshot; `None` if that directory was created later.
    async fn root_in_snapshot(&self, id: u32) -> Result<Option<InodeNo>, Error> {
        let root = self.fs.snapshots.directory();
        let old = root.in_snapshot(id);
        Ok((root == InodeNo::ROOT || self.is_same_directory(root, old).await?).then_some(old))
    }

    /// Whether `old` is an earlier state of `directory`. Its number may have belonged to a directory
    /// that this mount must not see.
    async fn is_same_directory(&self, directory: InodeNo, old: InodeNo) -> Result<bool, Error> {
        let identity = |it: Statx| (it.entry.attributes.generation, it.btime);
        let current = identity(self.fs.statx(directory).await?);
        match self.statx(old).await {
            Err(Error::Stale) => Ok(false),
            found => Ok(identity(found?) == current),
        }
    }

    /// Gives `entry` its number in the snapshot of `other`.
    fn entry_beside(&self, other: InodeNo, mut entry: Entry) -> Entry {
        entry.attributes.ino = entry.attributes.ino.beside(other);
        Entry {
            valid_until: self
                .fs
                .ctx
                .valid_until()
                .min(self.fs.ctx.world.clock.now() + CACHE_LIFETIME),
            ..entry
        }
    }

    /// The file system of the snapshot with this id.
    async fn snapshot(&self, id: u32) -> Result<Arc<Fs>, Error> {
        if let Some(fs) = self.fs.snapshots.touch(id, self.fs.ctx.world.clock.now(), None) {
            return Ok(fs);
        }
        let opened = self.fs.snapshots.source().ok_or(Error::Stale)?.open(id).await?;
        let fs = self.fs.open_with_small_cache(opened.disk).await?;
        fs.snapshots.automatic.get_or_init(|| opened.is_automatic);
        self.fs.snapshots.touch(id, self.fs.ctx.world.clock.now(), Some(fs)).ok_or(Error::Stale)
    }
}
