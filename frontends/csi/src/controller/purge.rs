//! Removes a tree of any size and depth. An interrupted removal can be repeated.

use std::sync::atomic::{AtomicBool, Ordering};

use fs::{DirEntry, Error, InodeFlags, Kind};

use super::directory::Directory;

const ENTRIES_PER_BATCH: usize = 256;

/// A directory that is being emptied.
struct Level<'a> {
    directory: Directory<'a>,
    name: Vec<u8>,
    /// Where the listing continues.
    cookie: u64,
    listed: Vec<DirEntry>,
}

impl<'a> Level<'a> {
    async fn enter(parent: &Directory<'a>, name: &[u8]) -> Result<Option<Self>, Error> {
        let Some(directory) = parent.child(name).await? else { return Ok(None) };
        Ok(Some(Self { directory, name: name.to_vec(), cookie: 0, listed: Vec::new() }))
    }

    async fn next_entry(&mut self) -> Result<Option<DirEntry>, Error> {
        let (fs, ino) = (self.directory.fs, self.directory.ino);
        while self.listed.is_empty() {
            let mut batch = fs.readdir(ino, self.cookie, ENTRIES_PER_BATCH, false).await?;
            let Some(last) = batch.last() else { break };
            self.cookie = last.cookie;
            batch.retain(|entry| entry.name != "." && entry.name != "..");
            let inodes = batch.iter().map(|entry| entry.ino).collect();
            fs.prefetch_entries(ino, inodes).await?;
            self.listed = batch;
        }
        Ok(self.listed.pop())
    }
}

/// Removes the directory `name` of `parent`, if it exists. Fails with [`Error::Closed`] once
/// `is_stopping` is set, and with [`Error::NotEmpty`] if another client adds entries meanwhile.
pub(super) async fn remove_tree(
    parent: &Directory<'_>,
    name: &[u8],
    is_stopping: &AtomicBool,
) -> Result<(), Error> {
    let mut levels: Vec<Level<'_>> = Level::enter(parent, name).await?.into_iter().collect();
    while let Some(mut level) = levels.pop() {
        if is_stopping.load(Ordering::Relaxed) {
            return Err(Error::Closed);
        }
        match level.next_entry().await? {
            Some(entry) if entry.kind == Kind::Directory => {
                let below = Level::enter(&level.directory, &entry.name).await?;
                levels.push(level);
                levels.extend(below);
            }
            Some(entry) => {
                remove_entry(&level.directory, &entry.name, entry.kind).await?;
                levels.push(level);
            }
            None => {
                let Level { directory, name, .. } = level;
                drop(directory);
                let above = levels.last().map_or(parent, |above| &above.directory);
                remove_entry(above, &name, Kind::Directory).await?;
            }
        }
    }
    Ok(())
}

/// Removes a file or an empty directory, even if a pod has made it immutable or append-only.
async fn remove_entry(parent: &Directory<'_>, name: &[u8], kind: Kind) -> Result<(), Error> {
    let mut result = unlink(parent, name, kind).await;
    if result == Err(Error::NotPermitted)
        && let Some((ino, _)) = parent.fs.resolve_name(parent.ino, name).await?
    {
        parent.fs.set_flags(parent.ino, InodeFlags::default()).await?;
        parent.fs.set_flags(ino, InodeFlags::default()).await?;
        result = unlink(parent, name, kind).await;
    }
    if result == Err(Error::NotFound) { Ok(()) } else { result }
}

async fn unlink(parent: &Directory<'_>, name: &[u8], kind: Kind) -> Result<(), Error> {
    match kind {
        Kind::Directory => parent.fs.rmdir(parent.ino, name).await,
        _ => parent.fs.unlink(parent.ino, name).await,
    }
}
