//! Keeps a right that was taken away from coming back through a snapshot
//! (`docs/guide/snapshots.md#who-may-read-a-snapshot`).
//!
//! These checks come on top of those of the rights that the snapshot has recorded.

use super::{MAX_DEPTH, present::Named};
use crate::{
    error::Error,
    fs::Fs,
    layout::geometry::InodeNo,
    permissions::{Reader, SEARCH},
    snapshots::origins::Origin,
    types::{Attributes, Kind},
};

/// A renamed file counts as moved away if it is not among this many entries of its directory.
const MAX_SEARCHED_ENTRIES: usize = 4096;

impl Fs {
    /// Fails if `ino` is below `.snapshots`, and `user` has since lost the permission bits `wants` on
    /// it, or the way to it.
    ///
    /// # Errors
    /// [`Error::Denied`]; [`Error::SilentHolder`]; [`Error::Stale`] if the file must be looked up again.
    #[world::compile_once]
    pub async fn require_present_rights(
        &self,
        user: &dyn Reader,
        ino: InodeNo,
        wants: u32,
    ) -> Result<(), Error> {
        let Some((id, inner)) = ino.split_snapshot().filter(|_| user.uid() != 0) else {
            return Ok(());
        };
        let snapshot = self.snapshot_tree().snapshot(id).await?;
        let old = snapshot.named(inner).await?.ok_or(Error::Stale)?;
        // The second test admits an owner whom the mount cannot identify.
        if old.rights.uid == user.uid() || old.rights.mode & (wants * 0o011) == 0 {
            return Ok(());
        }
        Box::pin(Check { fs: self, snapshot: &snapshot, ino, user }.run(old, wants)).await
    }

    /// As [`Self::require_present_rights`], for a lookup in `directory` that has `found` a file or nothing.
    /// Directories are always found, so that a user reaches their own files.
    ///
    /// # Errors
    /// As [`Self::require_present_rights`].
    pub async fn require_present_search(
        &self,
        user: &dyn Reader,
        directory: InodeNo,
        found: Option<&Attributes>,
    ) -> Result<(), Error> {
        let is_exempt = found.is_some_and(|it| it.kind == Kind::Directory || it.uid == user.uid());
        if is_exempt || !directory.is_in_snapshots() {
            return Ok(());
        }
        self.require_present_rights(user, directory, SEARCH).await
    }
}

/// The check of one file of a snapshot.
struct Check<'a> {
    fs: &'a Fs,
    snapshot: &'a Fs,
    /// The file's number below `.snapshots`.
    ino: InodeNo,
    user: &'a dyn Reader,
}

impl Check<'_> {
    /// Follows the path of `file` in the snapshot and in the volume together, from the top.
    async fn run(&self, file: Named, wants: u32) -> Result<(), Error> {
        let origin = self.fs.snapshots.origins.lock().get(self.ino);
        let directory = origin.as_ref().and_then(|it| Some(it.directory.split_snapshot()?.1));
        let Some(start) = file.is_directory().then_some(file.ino).or(directory) else {
            // The file was reached by its number.
            let is_untouched = self.survivor(&file).await?.is_some_and(|it| it.ctime == file.ctime);
            return if is_untouched { Ok(()) } else { Err(Error::Stale) };
        };
        let top = self.fs.snapshots.directory();
        let old_path = self.snapshot.cached_path(file.ino, start, top).await?;
        if old_path.is_some() && old_path == self.fs.cached_path(file.ino, start, top).await? {
            return Ok(());
        }
        let mut path = self.ancestry(self.snapshot, start).await?;
        path.extend((start != file.ino).then(|| file.clone()));
        // What stands for the previous part of the path, and the last such directory.
        let mut above: Option<Named> = None;
        let mut nearest: Option<Named> = None;
        for old in &path {
            let is_last = old.ino == file.ino;
            let wants = if is_last { wants } else { SEARCH };
            let is_own = old.rights.uid == self.user.uid();
            let keeps = |now: &Named| {
                require(is_own || now.rights == old.rights || now.rights.allow(self.user, wants))
            };
            let survivor = self.survivor(old).await?;
            survivor.iter().try_for_each(keeps)?;
            let origin = origin.as_ref().filter(|_| is_last);
            above = match survivor {
                Some(now) if now.is_directory() => {
                    let has_moved =
                        nearest.is_some() && above.is_none_or(|it| it.ino != now.parent);
                    if has_moved && !is_own {
                        let way = self.ancestry(self.fs, now.parent).await?;
                        require(way.iter().all(|it| it.rights.allow(self.user, SEARCH)))?;
                    }
                    Some(now)
                }
                Some(now) if now.ctime == old.ctime => Some(now),
                survivor => self.successor(old, origin, above, survivor).await?,
            };
            match &above {
                Some(now) => keeps(now)?,
                None if is_own || !self.snapshot.snapshots.is_automatic() => {}
                None => {
                    require(nearest.as_ref().is_some_and(|it| it.rights.allow_removal(self.user)))?;
                }
            }
            nearest = above.clone().or(nearest);
        }
        Ok(())
    }

    /// The present state of `old`, if it still exists.
    async fn survivor(&self, old: &Named) -> Result<Option<Named>, Error> {
        Ok(self.fs.named(old.ino).await?.filter(|now| now.identity == old.identity))
    }

    /// What stands for `old` in the present `directory`: a file of its kind and name, or else its
    /// `survivor` under another name. Nothing records where else a file has gone.
    async fn successor(
        &self,
        old: &Named,
        origin: Option<&Origin>,
        directory: Option<Named>,
        survivor: Option<Named>,
    ) -> Result<Option<Named>, Error> {
        let Some(directory) = directory else { return Ok(None) };
        let known = || self.fs.snapshots.origins.lock().get(old.ino.beside(self.ino));
        let name = match origin.cloned().or_else(known) {
            Some(origin) => origin.name,
            None => {
                let found = self.snapshot.name_in(old.parent, old.ino, usize::MAX).await?;
                let name = found.ok_or(Error::Stale)?;
                let [ino, parent] = [old.ino, old.parent].map(|it| it.beside(self.ino));
                self.fs.snapshots.origins.lock().record(ino, parent, &name);
                name
            }
        };
        let found = self.fs.named_entry(directory.ino, &name).await?;
        match (found.filter(|it| it.kind == old.kind), survivor) {
            (None, Some(now)) => {
                let name = self.fs.name_in(directory.ino, now.ino, MAX_SEARCHED_ENTRIES).await?;
                Ok(name.map(|_| now))
            }
            (found, _) => Ok(found),
        }
    }

    /// The directories of `fs` from the mount's root down to `directory`.
    async fn ancestry(&self, fs: &Fs, mut directory: InodeNo) -> Result<Vec<Named>, Error> {
        let mut path = Vec::new();
        while path.len() < MAX_DEPTH {
            let found = fs.named(directory).await?.ok_or(Error::Stale)?;
            let is_top = directory == InodeNo::ROOT || directory == self.fs.snapshots.directory();
            directory = found.parent;
            path.push(found);
            if is_top {
                path.reverse();
                return Ok(path);
            }
        }
        Err(Error::Denied)
    }
}

const fn require(is_allowed: bool) -> Result<(), Error> {
    if is_allowed { Ok(()) } else { Err(Error::Denied) }
}
