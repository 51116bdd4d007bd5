//! Listing directories, with attributes where they can be had cheaply.

use std::collections::BTreeMap;

use bytes::Bytes;
use lockservice::Mode;

use crate::{
    error::Error,
    fs::Fs,
    layout::{geometry::InodeNo, hash::NameHash, inode::FileType},
    ops::kind_of,
    txn::Stop,
    types::{DirEntry, Entry, Kind},
};

/// Attributes of so many names are brought together: whoever lists some will list the next ones, too.
const AHEAD: usize = 2048;

/// Cookies of `.` and `..`; hashes are larger.
const DOT: u64 = 1;
const DOT_DOT: u64 = 2;

impl Fs {
    /// Up to `max` entries after `cookie` (0: from the start, `.` and `..` first), in a stable
    /// order; with `plus` also the attributes that can be had without waiting for other mounts
    /// (each of which counts as a reference, see [`Fs::forget`]; `.` and `..` never have them).
    /// Nothing means the end.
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
        let mut entries = self.names(ino, cookie, max).await?;
        if plus {
            self.add_attributes(ino, &mut entries).await?;
        }
        Ok(entries)
    }

    async fn names(&self, ino: InodeNo, cookie: u64, max: usize) -> Result<Vec<DirEntry>, Error> {
        let mut from = NameHash(cookie.max(DOT_DOT).saturating_add(1));
        self.run(|tx| {
            let inode = tx.live(ino)?;
            if inode.file_type() != Some(FileType::Directory) {
                return Err(Error::NotDirectory.into());
            }
            let parent = inode.parent;
            let mut all = Vec::new();
            for (at, ino, name) in [(DOT, ino, "."), (DOT_DOT, parent, "..")] {
                if cookie < at && all.len() < max {
                    let name = Bytes::from_static(name.as_bytes());
                    let kind = Kind::Directory;
                    all.push(DirEntry { ino, kind, name, cookie: at, entry: None });
                }
            }
            if all.len() < max && cookie < NameHash::LAST.0 {
                let listed = tx.list(ino, &mut from, max - all.len())?;
                all.extend(listed.into_iter().map(|entry| DirEntry {
                    ino: entry.ino,
                    kind: kind_of(entry.kind),
                    name: entry.name,
                    cookie: entry.hash.0,
                    entry: None,
                }));
            }
            Ok(all)
        })
        .await
    }

    async fn add_attributes(&self, dir: InodeNo, entries: &mut [DirEntry]) -> Result<(), Error> {
        let named = |entries: &[DirEntry]| -> Vec<InodeNo> {
            entries.iter().filter(|e| e.cookie > DOT_DOT).map(|e| e.ino).collect()
        };
        let inos = named(entries);
        let mut found = self.present(&inos).await?;
        if found.len() < inos.len() {
            let last = entries.last().map_or(0, |entry| entry.cookie);
            let next = self.names(dir, last, AHEAD.saturating_sub(inos.len())).await?;
            self.bring(&[&inos[..], &named(&next)].concat(), Mode::Shared).await?;
            self.walk_around(dir).await;
            found = self.present(&inos).await?;
        }
        for entry in entries.iter_mut().filter(|entry| entry.cookie > DOT_DOT) {
            entry.entry = found.get(&entry.ino).copied();
        }
        let listed: Vec<InodeNo> =
            entries.iter().filter(|e| e.entry.is_some()).map(|e| e.ino).collect();
        let mut state = self.state.lock();
        for ino in listed {
            *state.lookups.entry(ino).or_default() += 1;
        }
        Ok(())
    }

    /// The attributes of those of `inos` that are in memory and locked.
    async fn present(&self, inos: &[InodeNo]) -> Result<BTreeMap<InodeNo, Entry>, Error> {
        let mut found = BTreeMap::new();
        // Some at a time: the mutex is held for one batch only.
        for some in inos.chunks(128) {
            let batch = self
                .run(|tx| {
                    let valid_until = self.valid_until();
                    let mut batch = Vec::new();
                    for ino in some {
                        match tx.entry(*ino, valid_until) {
                            Ok(entry) => batch.push(entry),
                            Err(Stop::Need(_) | Stop::Fail(Error::Stale)) => {}
                            Err(stop) => return Err(stop),
                        }
                    }
                    Ok(batch)
                })
                .await?;
            found.extend(batch.into_iter().map(|entry| (entry.attributes.ino, entry)));
        }
        Ok(found)
    }
}
