//! Removes a tree of any size and depth. An interrupted removal can be repeated.

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;

use super::{Handle, View};
use crate::{DirEntry, Error, InodeFlags, permissions::READ};

/// The options of [`View::remove_tree`].
#[derive(Clone, Copy, Default)]
pub struct Removal<'a> {
    /// Also removes immutable and append-only files.
    pub clears_flags: bool,
    /// Ends the removal with [`Error::Closed`] once it is set.
    pub is_stopping: Option<&'a AtomicBool>,
}

/// A directory that is being emptied.
struct Level {
    directory: Handle,
    name: Bytes,
    /// Where the listing continues.
    cookie: u64,
    listed: Vec<DirEntry>,
}

impl Level {
    async fn next_name(&mut self) -> Result<Option<Bytes>, Error> {
        if self.listed.is_empty() {
            self.listed = self.directory.entries_from(&mut self.cookie, false).await?;
            let inodes = self.listed.iter().map(|entry| entry.ino).collect();
            self.directory.fs.prefetch_entries(self.directory.ino(), inodes).await?;
        }
        Ok(self.listed.pop().map(|entry| entry.name))
    }
}

impl View<'_> {
    /// Removes the entry `name` of `parent` with all its contents, and follows no symbolic link.
    /// Returns whether it existed.
    ///
    /// # Errors
    /// If the user may not remove an entry; [`Error::NotEmpty`] if another client adds one meanwhile.
    #[world::compile_once]
    pub async fn remove_tree(
        &self,
        parent: &Handle,
        name: &[u8],
        options: Removal<'_>,
    ) -> Result<bool, Error> {
        let Some(top) = self.child(parent, name).await? else { return Ok(false) };
        // The users decide the depth of the tree, so the traversal does not recurse.
        let top = self.enter_or_remove(parent, Bytes::copy_from_slice(name), top, options).await?;
        let mut levels = Vec::from_iter(top);
        while let Some(mut level) = levels.pop() {
            if options.is_stopping.is_some_and(|flag| flag.load(Ordering::Relaxed)) {
                return Err(Error::Closed);
            }
            let Some(name) = level.next_name().await? else {
                let above = levels.last().map_or(parent, |above| &above.directory);
                self.remove_last(above, &level.name, level.directory, options).await?;
                continue;
            };
            let below = match self.child(&level.directory, &name).await? {
                Some(entry) => self.enter_or_remove(&level.directory, name, entry, options).await?,
                None => None,
            };
            levels.push(level);
            levels.extend(below);
        }
        Ok(true)
    }

    /// Removes `entry`, unless it is a directory that must be emptied first.
    async fn enter_or_remove(
        self,
        parent: &Handle,
        name: Bytes,
        entry: Handle,
        options: Removal<'_>,
    ) -> Result<Option<Level>, Error> {
        if !entry.is_directory() || entry.is_empty().await? {
            return self.remove_last(parent, &name, entry, options).await.map(|()| None);
        }
        // A directory that must stay keeps its contents too.
        parent.require_removal(self.user, &entry).await?;
        entry.require(self.user, READ).await?;
        Ok(Some(Level { directory: entry, name, cookie: 0, listed: Vec::new() }))
    }

    /// Removes a file or an empty directory. Another client may have been faster.
    #[world::compile_once]
    async fn remove_last(
        &self,
        parent: &Handle,
        name: &[u8],
        entry: Handle,
        options: Removal<'_>,
    ) -> Result<(), Error> {
        let is_directory = entry.is_directory();
        let mut result = self.remove_entry(parent, name, entry, is_directory).await;
        if options.clears_flags
            && result == Err(Error::NotPermitted)
            && let Some(entry) = parent.child(name).await?
        {
            self.fs.set_flags(parent.ino(), InodeFlags::default()).await?;
            self.fs.set_flags(entry.ino(), InodeFlags::default()).await?;
            result = self.remove_entry(parent, name, entry, is_directory).await;
        }
        if result == Err(Error::NotFound) { Ok(()) } else { result }
    }
}
