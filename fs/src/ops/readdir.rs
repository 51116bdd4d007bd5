//! Directory listings, with the attributes that are cheap to get.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::{
    error::Error,
    fs::Fs,
    layout::{geometry::InodeNo, hash::NameHash, inode::FileType},
    ops::kind_of,
    sharing::state::loans::{Want, borrowed::MAX_BATCH},
    txn::{Access, Stop},
    types::{DirEntry, Entry, Kind},
};

/// The number of entries whose attributes are fetched together. A caller that lists some entries
/// will list the next ones too.
const PREFETCH_ENTRIES: usize = 2048;

/// The cookies of `.` and `..`. The cookie of any other entry is its hash, which is larger.
const DOT: u64 = 1;
const DOT_DOT: u64 = 2;

impl Fs {
    /// Up to `max` entries after `cookie`, in a stable order. Cookie 0 starts with `.` and `..`,
    /// and an empty result marks the end.
    ///
    /// With `plus`, entries other than `.` and `..` include their attributes if those are available
    /// without waiting for other mounts. Each such entry counts as a kernel reference; see
    /// [`Fs::forget`].
    ///
    /// # Errors
    /// [`Error::NotDirectory`].
    pub async fn readdir(
        &self,
        ino: InodeNo,
        cookie: u64,
        max: usize,
        plus: bool,
    ) -> Result<Vec<DirEntry>, Error> {
        if ino.is_in_snapshots() {
            return self.snapshot_tree().readdir(ino, cookie, max, plus).await;
        }
        let step = self.ctx.state.lock().replica_files.steady_step();
        let mut entries = self.list_entries(ino, cookie, max).await?;
        if plus {
            self.add_attributes(ino, &mut entries).await?;
        }
        let mut state = self.ctx.state.lock();
        // A step of a read replica may have given an entry's inode to another file.
        let is_steady = step.is_some() && step == state.replica_files.steady_step();
        for it in &mut entries {
            it.entry = it
                .entry
                .filter(|_| !self.is_follower() || is_steady && state.add_replica_file(it.ino));
            if it.entry.is_some() {
                state.open_files.add_lookup(it.ino);
            }
            it.ino = state.replica_files.kernel_number(it.ino);
        }
        Ok(entries)
    }

    /// Locks and loads the inodes of some entries of `dir` in bulk, for a caller that looks them up
    /// next.
    ///
    /// # Errors
    /// The general errors.
    pub async fn prefetch_entries(
        &self,
        dir: InodeNo,
        mut inos: Vec<InodeNo>,
    ) -> Result<(), Error> {
        let dir = {
            let state = self.ctx.state.lock();
            inos.retain(|ino| state.borrowed.get(*ino).is_none());
            state.replica_files.current(dir)?
        };
        self.prefetcher.fetch_listing(dir, &inos).await
    }

    #[world::compile_once]
    async fn list_entries(
        &self,
        ino: InodeNo,
        cookie: u64,
        max: usize,
    ) -> Result<Vec<DirEntry>, Error> {
        let mut from = NameHash(cookie.max(DOT_DOT).saturating_add(1));
        self.driver
            .run_reading(Access::Operation, |tx| {
                let ino = tx.state.replica_files.current(ino)?;
                let inode = tx.live(ino)?;
                if inode.file_type() != Some(FileType::Directory) {
                    return Err(Error::NotDirectory.into());
                }
                let parent = inode.parent;
                let mut entries = Vec::new();
                for (at, ino, name) in [(DOT, ino, "."), (DOT_DOT, parent, "..")] {
                    if cookie < at && entries.len() < max {
                        let name = Bytes::from_static(name.as_bytes());
                        let kind = Kind::Directory;
                        entries.push(DirEntry { ino, kind, name, cookie: at, entry: None });
                    }
                }
                if entries.len() < max && cookie < NameHash::LAST.0 {
                    let listed = tx.list(ino, &mut from, max - entries.len())?;
                    entries.extend(listed.into_iter().map(|entry| DirEntry {
                        ino: entry.ino,
                        kind: kind_of(entry.kind),
                        name: entry.name,
                        cookie: entry.hash.0,
                        entry: None,
                    }));
                }
                Ok(entries)
            })
            .await
    }

    #[world::compile_once]
    async fn add_attributes(&self, dir: InodeNo, entries: &mut [DirEntry]) -> Result<(), Error> {
        let inodes_of = |entries: &[DirEntry]| -> Vec<InodeNo> {
            entries.iter().filter(|e| e.cookie > DOT_DOT).map(|e| e.ino).collect()
        };
        let inos = inodes_of(entries);
        let mut found = self.cached_attributes(&inos).await?;
        let first_missing =
            entries.iter().find(|it| it.cookie > DOT_DOT && !found.contains_key(&it.ino));
        if let Some(first) =
            first_missing.filter(|_| self.ctx.state.lock().borrowed.get(dir).is_some())
        {
            let want =
                Want::Entries { from: NameHash(first.cookie), count: MAX_BATCH, inodes: MAX_BATCH };
            self.sharing.borrow(dir, want).await;
            found = self.cached_attributes(&inos).await?;
        }
        if found.len() < inos.len() {
            let last = entries.last().map_or(0, |entry| entry.cookie);
            let next =
                self.list_entries(dir, last, PREFETCH_ENTRIES.saturating_sub(inos.len())).await?;
            self.prefetch_entries(dir, [&inos[..], &inodes_of(&next)].concat()).await?;
            found = self.cached_attributes(&inos).await?;
        }
        for entry in entries.iter_mut().filter(|entry| entry.cookie > DOT_DOT) {
            entry.entry = found.get(&entry.ino).copied();
        }
        Ok(())
    }

    /// The attributes of those of `inos` that are cached and locked.
    async fn cached_attributes(&self, inos: &[InodeNo]) -> Result<BTreeMap<InodeNo, Entry>, Error> {
        let mut found = BTreeMap::new();
        // Batches limit how long the mutex is held.
        for group in inos.chunks(128) {
            let batch = self
                .driver
                .run_reading(Access::Operation, |tx| {
                    let valid_until = self.ctx.valid_until();
                    let mut batch = Vec::new();
                    for ino in group {
                        match tx.entry(*ino, valid_until) {
                            Ok(entry) => batch.push((*ino, entry)),
                            Err(Stop::Need(_) | Stop::Fail(Error::Stale)) => {}
                            Err(stop) => return Err(stop),
                        }
                    }
                    Ok(batch)
                })
                .await?;
            found.extend(batch);
        }
        Ok(found)
    }
}
