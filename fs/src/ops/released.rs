//! The released forms of [`Changes`], which report a quota's refusal as text.

use bytes::Bytes;

use super::Changes;
use crate::{
    error::Error,
    fs::Fs,
    layout::geometry::InodeNo,
    types::{Allocate, Attributes, Caller, Entry, EntryChange, Node, RenameMode, SetAttributes},
};

impl Fs {
    /// Creates an inode of any kind under a new name. Does not open it.
    ///
    /// # Errors
    /// [`Error::Exists`] and others.
    pub async fn make(
        &self,
        parent: InodeNo,
        name: &[u8],
        node: Node,
        caller: Caller,
    ) -> Result<Entry, Error> {
        Ok(Changes(self).make(parent, name, node, caller).await?)
    }

    /// Creates a regular file and opens it atomically; see [`Fs::release`].
    ///
    /// # Errors
    /// [`Error::Exists`] and others.
    pub async fn create(
        &self,
        parent: InodeNo,
        name: &[u8],
        mode: u32,
        caller: Caller,
    ) -> Result<Entry, Error> {
        Ok(Changes(self).create(parent, name, mode, caller).await?)
    }

    /// As [`Fs::create`], but if the name refers to a file that the caller owns and may read and
    /// write, opens that file, and with `truncate` empties it. Only for the owner does the mode
    /// alone decide access; other callers need the kernel's permission check.
    ///
    /// # Errors
    /// [`Error::Exists`] if the name refers to anything else.
    pub async fn create_or_open(
        &self,
        parent: InodeNo,
        name: &[u8],
        mode: u32,
        caller: Caller,
        truncate: bool,
    ) -> Result<Entry, Error> {
        Ok(Changes(self).create_or_open(parent, name, mode, caller, truncate).await?)
    }

    /// Creates a regular file without a name and opens it (`O_TMPFILE`). The file inherits from
    /// `parent`. Unless [`Fs::link`] names it, it is freed after its last close or a crash.
    ///
    /// # Errors
    /// [`Error::NotDirectory`]; [`Error::NotFound`] if `parent` was removed.
    pub async fn create_unnamed(
        &self,
        parent: InodeNo,
        mode: u32,
        caller: Caller,
    ) -> Result<Entry, Error> {
        Ok(Changes(self).create_unnamed(parent, mode, caller).await?)
    }

    /// Creates a hard link to `ino`, or the first name of an open file from [`Fs::create_unnamed`].
    ///
    /// # Errors
    /// [`Error::NotPermitted`] for directories; [`Error::Exists`].
    pub async fn link(&self, ino: InodeNo, parent: InodeNo, name: &[u8]) -> Result<Entry, Error> {
        Ok(Changes(self).link(ino, parent, name).await?)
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

    /// As [`Fs::rename`]. Returns the inodes that the old and the new name had, or `None` if both
    /// had the same inode and nothing changed.
    ///
    /// # Errors
    /// As [`Fs::rename`].
    pub async fn rename_inodes(
        &self,
        from: (InodeNo, &[u8]),
        to: (InodeNo, &[u8]),
        mode: RenameMode,
    ) -> Result<Option<(InodeNo, Option<InodeNo>)>, Error> {
        Ok(Changes(self).rename_inodes(from, to, mode).await?)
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
        Ok(Changes(self).rename_whiteout(parent, name, new_parent, new_name, mode, caller).await?)
    }

    /// Writes all of `data` at `offset`. The cache keeps exactly 1 MiB without a copy, so that should not be a
    /// slice of a larger buffer.
    ///
    /// # Errors
    /// [`Error::TooLarge`], [`Error::NoSpace`], [`Error::quota_exceeded`], or an unreported
    /// error of an earlier write-back of this file.
    pub async fn write(&self, ino: InodeNo, offset: u64, data: Bytes) -> Result<(), Error> {
        Ok(Changes(self).write(ino, offset, data).await?)
    }

    /// Writes all of `data` at the current end of the file, atomically across mounts. Returns the
    /// offset. This takes the file's lock, which [`Fs::forward_append`] avoids.
    ///
    /// # Errors
    /// As [`Fs::write`].
    pub async fn append(&self, ino: InodeNo, data: Bytes) -> Result<u64, Error> {
        Ok(Changes(self).append(ino, data).await?)
    }

    /// Changes the attributes of `ino`, including its size.
    ///
    /// # Errors
    /// [`Error::TooLarge`], [`Error::IsDirectory`]; [`Error::Invalid`] for a time with a billion
    /// nanoseconds or more; [`Error::NotPermitted`] if the inode's flags forbid the change.
    pub async fn setattr(&self, ino: InodeNo, set: SetAttributes) -> Result<Entry, Error> {
        Ok(Changes(self).setattr(ino, set).await?)
    }

    /// Reserves, punches or zeroes `length` bytes from `offset`. Reserving only checks that there
    /// is space now, and sets none aside. The setuid and setgid bits are kept.
    ///
    /// # Errors
    /// [`Error::TooLarge`], [`Error::NoSpace`], [`Error::IsDirectory`].
    pub async fn allocate(
        &self,
        ino: InodeNo,
        offset: u64,
        length: u64,
        what: Allocate,
    ) -> Result<(), Error> {
        self.allocate_as(ino, offset, length, what, true, &[]).await.map(drop)
    }

    /// As [`Fs::allocate`], for a caller who belongs to `groups`. Every mode removes the file
    /// capabilities, and also the setuid and setgid bits unless the caller has `CAP_FSETID`.
    /// Returns whether the file's mode changed.
    ///
    /// # Errors
    /// As [`Fs::allocate`].
    pub async fn allocate_as(
        &self,
        ino: InodeNo,
        offset: u64,
        length: u64,
        what: Allocate,
        has_fsetid: bool,
        groups: &[u32],
    ) -> Result<bool, Error> {
        Ok(Changes(self).allocate_as(ino, offset, length, what, has_fsetid, groups).await?)
    }

    /// Changes `name` in `parent` if `parent` is `top` or below it, and `accepts` returns `true` for
    /// what the name refers to. The checks and the change are one atomic step for all mounts. Returns
    /// whether the conditions held.
    ///
    /// `accepts` may be called repeatedly. It must neither block nor call this file system.
    ///
    /// # Errors
    /// As [`Fs::link`], [`Fs::make`], [`Fs::unlink`] and [`Fs::rmdir`].
    pub async fn change_entry_if(
        &self,
        top: InodeNo,
        entry: (InodeNo, &[u8]),
        change: EntryChange,
        accepts: impl Fn(Option<&Attributes>) -> bool + Send + Sync,
    ) -> Result<bool, Error> {
        Ok(Changes(self).change_entry_if(top, entry, change, accepts).await?)
    }
}
