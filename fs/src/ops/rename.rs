//! `rename` and its variants.

use lockservice::Mode;

use crate::fs::Fs;
use crate::{
    bug::Bug,
    dir::check_name,
    error::Error,
    journal::state::{INODE_RECORD_BYTES, MAX_UNCOMMITTED_BYTES},
    layout::{features::Features, geometry::InodeNo, inode::FileType},
    txn::{Access, Effect, Need, Stop, Tx},
    types::{Caller, Kind, Node, RenameMode},
};

/// The inode and the type of a directory entry.
type Child = (InodeNo, FileType);

/// A name in a directory.
#[derive(Clone, Copy)]
struct EntryName<'a> {
    dir: InodeNo,
    name: &'a [u8],
}

impl Fs {
    /// As [`Fs::rename`]. Returns the inodes that the old and the new name had, or `None` if both
    /// had the same inode and nothing changed.
    ///
    /// # Errors
    /// As [`Fs::rename`].
    #[world::compile_once]
    pub async fn rename_inodes(
        &self,
        (parent, name): (InodeNo, &[u8]),
        (new_parent, new_name): (InodeNo, &[u8]),
        mode: RenameMode,
    ) -> Result<Option<(InodeNo, Option<InodeNo>)>, Error> {
        check_name(name)?;
        check_name(new_name)?;
        let from = EntryName { dir: parent, name };
        let to = EntryName { dir: new_parent, name: new_name };
        let mut written_back = Vec::new();
        self.driver
            .run_as(Access::Operation, |tx| tx.rename(from, to, mode, &mut written_back))
            .await
    }

    /// As [`Fs::rename`], and in the same atomic step leaves a whiteout under the old name: a
    /// character device 0:0 that belongs to `caller` (`RENAME_WHITEOUT`).
    ///
    /// # Errors
    /// As [`Fs::rename`]; [`Error::Invalid`] for [`RenameMode::Exchange`].
    pub async fn rename_whiteout(
        &self,
        parent: InodeNo,
        name: &[u8],
        new_parent: InodeNo,
        new_name: &[u8],
        mode: RenameMode,
        caller: Caller,
    ) -> Result<(), Error> {
        check_name(name)?;
        check_name(new_name)?;
        if mode == RenameMode::Exchange {
            return Err(Error::Invalid);
        }
        let from = EntryName { dir: parent, name };
        let to = EntryName { dir: new_parent, name: new_name };
        let whiteout = Node { kind: Kind::CharDevice, ..Node::file(0) };
        let mut written_back = Vec::new();
        self.features
            .run_with_feature(Features::LARGE_XATTRS, |tx| {
                if tx.rename(from, to, mode, &mut written_back)?.is_some() {
                    tx.make(parent, name, &whiteout, caller)?;
                }
                Ok(())
            })
            .await
    }

    /// Renames an entry atomically.
    ///
    /// # Errors
    /// As POSIX specifies; [`Error::Invalid`] if a directory would be moved into itself.
    pub async fn rename(
        &self,
        parent: InodeNo,
        name: &[u8],
        new_parent: InodeNo,
        new_name: &[u8],
        mode: RenameMode,
    ) -> Result<(), Error> {
        self.rename_inodes((parent, name), (new_parent, new_name), mode).await.map(drop)
    }
}

impl Tx<'_> {
    /// As [`Fs::rename`]. Returns the inodes that the old and the new name had, or `None` if both
    /// had the same inode and nothing changed.
    ///
    /// # Errors
    /// As [`Fs::rename`].
    fn rename(
        &mut self,
        from: EntryName<'_>,
        to: EntryName<'_>,
        mode: RenameMode,
        written_back: &mut Vec<InodeNo>,
    ) -> Result<Option<(InodeNo, Option<InodeNo>)>, Stop> {
        self.prepare_change()?;
        self.hold(from.dir.min(to.dir).lock(), Mode::Exclusive)?;
        self.hold(from.dir.max(to.dir).lock(), Mode::Exclusive)?;
        let source = self.find(from.dir, from.name)?.ok_or(Error::NotFound)?;
        let target = self.find(to.dir, to.name)?;
        if self.inode(to.dir)?.links == 0 {
            return Err(Error::NotFound.into());
        }
        match (mode, target) {
            (RenameMode::NoReplace, Some(_)) => return Err(Error::Exists.into()),
            (RenameMode::Exchange, None) => return Err(Error::NotFound.into()),
            (_, Some(target)) if target.0 == source.0 => return Ok(None),
            _ => {}
        }
        if source.1 == FileType::Directory {
            self.check_not_within(source.0, to.dir)?;
        }
        self.check_unlink(from.dir, from.name, source.0)?;
        match target {
            Some(target) => self.check_unlink(to.dir, to.name, target.0)?,
            None => self.check_mutable(to.dir)?,
        }
        self.check_quota_rename(source.0, from.dir, to.dir)?;
        self.order_data_before_name(source.0, written_back)?;
        match (mode, target) {
            (RenameMode::Exchange, Some(target)) => {
                if target.1 == FileType::Directory {
                    self.check_not_within(target.0, from.dir)?;
                }
                self.check_quota_rename(target.0, to.dir, from.dir)?;
                self.order_data_before_name(target.0, written_back)?;
                self.exchange(from, source, to, target)?;
            }
            (_, target) => self.replace(from, source, to, target)?,
        }
        Ok(Some((source.0, target.map(|(ino, _)| ino))))
    }

    /// Ensures that the data of `moved` is durable before the record with its new name, so that no
    /// crash exposes an empty file under that name. A file does not know its directory, so a directory
    /// stands for all closed files. Normally the commit waits for the data. The caller waits only if a
    /// file is busy or the commit is already overdue.
    pub(super) fn order_data_before_name(
        &mut self,
        moved: InodeNo,
        written_back: &mut Vec<InodeNo>,
    ) -> Result<(), Stop> {
        // One write-back suffices: it covers everything that was written before the call.
        if written_back.contains(&moved) {
            return Ok(());
        }
        if self.inode(moved)?.file_type() == Some(FileType::Directory)
            && !Bug::RenameSkipsClosedFiles.is_enabled()
        {
            if !self.may_commit_wait_for_closed_files() {
                written_back.push(moved);
                return Err(Need::ClosedFilesWrittenBack.into());
            }
            self.effects.push(Effect::RenamedDirectory);
            return Ok(());
        }
        let cached = self.state.cache.inode(moved).filter(|cached| cached.needs_write_back());
        let Some(cached) = cached else { return Ok(()) };
        if cached.busy || self.state.journal.renames_must_wait() {
            written_back.push(moved);
            return Err(Need::WrittenBack(moved).into());
        }
        self.effects.push(Effect::Renamed(moved));
        Ok(())
    }

    /// A job that has claimed a file may itself wait for the commit, and the record has limited space.
    fn may_commit_wait_for_closed_files(&self) -> bool {
        let state = &*self.state;
        let mut bytes = self.state.journal.uncommitted_bytes();
        state.closed_files().all(|ino| {
            let cached = &state.cache[ino];
            bytes += if cached.changed { 0 } else { INODE_RECORD_BYTES };
            !cached.busy && !state.journal.renames_must_wait() && bytes <= MAX_UNCOMMITTED_BYTES
        })
    }

    /// Fails if `dir` is `moved` or one of its descendants.
    fn check_not_within(&mut self, moved: InodeNo, dir: InodeNo) -> Result<(), Stop> {
        let mut at = dir;
        while at != InodeNo::ROOT {
            if at == moved {
                return Err(Error::Invalid.into());
            }
            at = self.live(at)?.parent;
        }
        Ok(())
    }

    fn replace(
        &mut self,
        from: EntryName<'_>,
        source: Child,
        to: EntryName<'_>,
        target: Option<Child>,
    ) -> Result<(), Stop> {
        let is_directory = source.1 == FileType::Directory;
        if let Some((old, kind)) = target {
            match (is_directory, kind == FileType::Directory) {
                (true, false) => return Err(Error::NotDirectory.into()),
                (false, true) => return Err(Error::IsDirectory.into()),
                (true, true) if self.live(old)?.size > 0 => return Err(Error::NotEmpty.into()),
                _ => {}
            }
            self.live(old)?;
            self.replace_entry(to.dir, to.name, source.0, source.1)?;
            if kind == FileType::Directory {
                let parent_inode = self.inode_mut(to.dir)?;
                parent_inode.links = parent_inode.links.saturating_sub(1);
            }
            self.drop_link(old)?;
        } else {
            self.insert(to.dir, to.name, source.0, source.1)?;
        }
        self.remove(from.dir, from.name)?;
        self.update_moved(source, from.dir, to.dir)?;
        self.update_directory_times(from.dir)?;
        self.update_directory_times(to.dir)
    }

    fn exchange(
        &mut self,
        from: EntryName<'_>,
        source: Child,
        to: EntryName<'_>,
        target: Child,
    ) -> Result<(), Stop> {
        self.replace_entry(to.dir, to.name, source.0, source.1)?;
        self.replace_entry(from.dir, from.name, target.0, target.1)?;
        self.update_moved(source, from.dir, to.dir)?;
        self.update_moved(target, to.dir, from.dir)?;
        self.update_directory_times(from.dir)?;
        self.update_directory_times(to.dir)
    }

    /// Updates the change time of a renamed inode, and the parent of a directory.
    fn update_moved(&mut self, child: Child, from: InodeNo, to: InodeNo) -> Result<(), Stop> {
        let now = self.now();
        let inode = self.inode_mut(child.0)?;
        inode.touch_attributes(now);
        if child.1 == FileType::Directory && from != to {
            inode.parent = to;
            let parent_inode = self.inode_mut(from)?;
            parent_inode.links = parent_inode.links.saturating_sub(1);
            self.add_link(to)?;
        }
        Ok(())
    }
}
