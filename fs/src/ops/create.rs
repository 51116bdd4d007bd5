//! Creates inodes, with or without a name, and hard links.
//!
//! A new inode may need [`Features::LARGE_XATTRS`] for the ACLs that it inherits.

use blockstore::{Offset, PAGE};
use lockservice::{Mode, Span};

use super::{PERMISSIONS, SETGID, SETUID, type_of};
use crate::fs::Fs;
use crate::{
    cache::state::entry::Content,
    dir::check_name,
    error::Error,
    layout::{
        features::Features,
        geometry::{EXTENTS_PER_INODE, InodeNo},
        inode::{Body, FileType, Inode, InodeBlock, InodeFlags, MAX_SHORT_TARGET},
        text::{TEXT_CAPACITY, TextPage},
    },
    ops::flags::protects,
    txn::{Access, Effect, Need, Stop, Tx},
    types::{Caller, Entry, Kind, Node},
};

/// The longest target of a symbolic link.
pub(super) const MAX_TARGET: usize = 4095;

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
        check_name(name)?;
        if node.kind == Kind::Symlink && node.target.is_empty() {
            return Err(Error::NotFound);
        }
        if node.target.len() > MAX_TARGET {
            return Err(Error::NameTooLong);
        }
        self.features
            .run_with_feature(Features::LARGE_XATTRS, |tx| {
                let ino = tx.make(parent, name, &node, caller)?;
                tx.reference(ino)
            })
            .await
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
        check_name(name)?;
        let node = Node::file(mode);
        self.features
            .run_with_feature(Features::LARGE_XATTRS, |tx| {
                let ino = tx.make(parent, name, &node, caller)?;
                tx.effects.push(Effect::Opened(ino));
                tx.reference(ino)
            })
            .await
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
        check_name(name)?;
        let node = Node::file(mode);
        self.features
            .run_with_feature(Features::LARGE_XATTRS, |tx| {
                tx.prepare_change()?;
                tx.hold(parent.lock(), Mode::Exclusive)?;
                let ino = match tx.find(parent, name)? {
                    None => tx.make(parent, name, &node, caller)?,
                    Some((ino, FileType::Regular)) => tx.reuse_own_file(ino, caller, truncate)?,
                    Some(_) => return Err(Error::Exists.into()),
                };
                tx.effects.push(Effect::Opened(ino));
                tx.reference(ino)
            })
            .await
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
        self.create_orphan(parent, mode, caller, true).await
    }

    /// As [`crate::Fs::create_unnamed`]. The file counts against the quota of `parent` only if `is_charged`.
    pub(crate) async fn create_orphan(
        &self,
        parent: InodeNo,
        mode: u32,
        caller: Caller,
        is_charged: bool,
    ) -> Result<Entry, Error> {
        let node = Node::file(mode);
        self.features
            .run_with_feature(Features::LARGE_XATTRS, |tx| {
                tx.prepare_change()?;
                let parent_inode = tx.live(parent)?;
                if parent_inode.file_type() != Some(FileType::Directory) {
                    return Err(Error::NotDirectory.into());
                }
                if parent_inode.links == 0 {
                    return Err(Error::NotFound.into());
                }
                tx.check_mutable(parent)?;
                let ino = tx.new_inode(parent, &node, caller)?;
                let inode = tx.inode_mut(ino)?;
                inode.links = 0;
                inode.set_linkable(true);
                if !is_charged {
                    inode.quota = 0;
                }
                // Opened first, or the orphan would be queued for freeing.
                tx.effects.push(Effect::Opened(ino));
                tx.set_orphan(ino, true)?;
                tx.reference(ino)
            })
            .await
    }

    /// Creates a hard link to `ino`, or the first name of an open file from [`Fs::create_unnamed`].
    ///
    /// # Errors
    /// [`Error::NotPermitted`] for directories; [`Error::Exists`].
    pub async fn link(&self, ino: InodeNo, parent: InodeNo, name: &[u8]) -> Result<Entry, Error> {
        check_name(name)?;
        let mut written_back = Vec::new();
        self.driver
            .run_as(Access::Operation, |tx| {
                tx.link(ino, parent, name, &mut written_back)?;
                tx.reference(ino)
            })
            .await
    }
}

impl Tx<'_> {
    /// Creates a hard link to `ino`, or the first name of an open file from [`Fs::create_unnamed`].
    ///
    /// # Errors
    /// [`Error::NotPermitted`] for directories; [`Error::Exists`].
    pub(super) fn link(
        &mut self,
        ino: InodeNo,
        parent: InodeNo,
        name: &[u8],
        written_back: &mut Vec<InodeNo>,
    ) -> Result<(), Stop> {
        let inode = self.live(ino)?;
        let kind = inode.file_type().ok_or(Error::Stale)?;
        if kind == FileType::Directory {
            return Err(Error::NotPermitted.into());
        }
        let unnamed = inode.links == 0;
        let linkable = inode.is_linkable();
        if unnamed && !(linkable && self.state.open_files.is_open(ino)) {
            return Err(Error::NotFound.into());
        }
        self.check_vacant(parent, name)?;
        self.check_unprotected(ino)?;
        self.check_guard(ino, None)?;
        self.check_quota_link(ino, parent)?;
        if unnamed {
            self.link_unnamed(ino, written_back)?;
        }
        self.insert(parent, name, ino, kind)?;
        self.update_directory_times(parent)?;
        self.add_link(ino)?;
        let now = self.now();
        self.inode_mut(ino)?.touch_attributes(now);
        Ok(())
    }

    /// Fails unless `name` can be added to `parent`, which must be a directory that was not
    /// removed.
    fn check_vacant(&mut self, parent: InodeNo, name: &[u8]) -> Result<(), Stop> {
        // Take the exclusive lock first: a lookup under the shared lock would have to be repeated.
        self.prepare_change()?;
        self.hold(parent.lock(), Mode::Exclusive)?;
        if self.find(parent, name)?.is_some() {
            return Err(Error::Exists.into());
        }
        if self.inode(parent)?.links == 0 {
            return Err(Error::NotFound.into());
        }
        self.check_mutable(parent)
    }

    /// Uses the existing file `ino` in place of a new one, if that needs no further permission
    /// check.
    fn reuse_own_file(
        &mut self,
        ino: InodeNo,
        caller: Caller,
        truncate: bool,
    ) -> Result<InodeNo, Stop> {
        self.hold(ino.lock(), Mode::Exclusive)?;
        let inode = self.live(ino)?;
        let is_plain = inode.mode & (SETUID | SETGID | 0o600) == 0o600 && !protects(inode.flags());
        if inode.uid != caller.uid || !is_plain {
            return Err(Error::Exists.into());
        }
        if truncate {
            self.prepare_resize(ino, 0)?;
            let now = self.now();
            let inode = self.inode_mut(ino)?;
            (inode.mtime, inode.ctime) = (now, now);
            self.resize(ino, 0)?;
        }
        Ok(ino)
    }

    /// Removes the unnamed file `ino` from the orphans, because it gets a name.
    fn link_unnamed(&mut self, ino: InodeNo, written_back: &mut Vec<InodeNo>) -> Result<(), Stop> {
        // The file may have been reopened after freeing began.
        let is_freeing = self.state.reclaim.is_freeing(Span::one(ino.segment().inode_map_lock()));
        if self.state.cache.is_busy(ino) && is_freeing {
            return Err(Need::Idle(ino).into());
        }
        self.inode_mut(ino)?.set_linkable(false);
        self.order_data_before_name(ino, written_back)?;
        self.set_orphan(ino, false)
    }

    pub(super) fn make(
        &mut self,
        parent: InodeNo,
        name: &[u8],
        node: &Node,
        caller: Caller,
    ) -> Result<InodeNo, Stop> {
        self.check_vacant(parent, name)?;
        let ino = self.new_inode(parent, node, caller)?;
        self.insert(parent, name, ino, type_of(node.kind))?;
        self.update_directory_times(parent)?;
        if node.kind == Kind::Directory {
            self.add_link(parent)?;
        }
        Ok(ino)
    }

    /// Allocates and initializes an inode that inherits from `parent`, without naming it.
    fn new_inode(&mut self, parent: InodeNo, node: &Node, caller: Caller) -> Result<InodeNo, Stop> {
        let kind = type_of(node.kind);
        let is_directory = kind == FileType::Directory;
        let new = self.inherit(parent, kind, node.mode & PERMISSIONS, caller.umask)?;
        let quota = self.admit_inode(parent)?;
        let ino = self.allocate_inode()?;
        let now = self.now();
        let parent_inode = self.inode(parent)?;
        let mut inode =
            InodeBlock::from(Inode::new(kind.mode_bits() | new.mode, caller.uid, caller.gid));
        if is_directory || kind == FileType::Regular {
            inode.set_flags(parent_inode.flags() & (InodeFlags::NODUMP | InodeFlags::NOATIME));
        }
        if parent_inode.mode & SETGID != 0 {
            inode.gid = parent_inode.gid;
            if is_directory {
                inode.mode |= SETGID;
            }
        }
        (inode.atime, inode.mtime, inode.ctime, inode.btime) = (now, now, now, now);
        inode.links = if is_directory { 2 } else { 1 };
        inode.quota = quota;
        inode.generation = generation(self.ctx.locks.newest(), self.state.cache.next_sequence());
        match node.kind {
            Kind::Directory => inode.parent = parent,
            Kind::CharDevice | Kind::BlockDevice => inode.device = node.rdev,
            Kind::Symlink if node.target.len() <= MAX_SHORT_TARGET => {
                inode.size = node.target.len() as u64;
                inode.body = Body::Target(node.target.as_ref().into());
            }
            Kind::Symlink => self.store_long_target(ino, &mut inode, &node.target)?,
            Kind::File | Kind::Fifo | Kind::Socket => {}
        }
        self.create_inode(ino, inode)?;
        for (name, value) in &new.xattrs {
            self.put_xattr(ino, name, Some(value))?;
        }
        Ok(ino)
    }

    /// Stores a symlink target that does not fit in the inode in metadata pages, which are
    /// journaled in the same record as the name.
    fn store_long_target(
        &mut self,
        ino: InodeNo,
        inode: &mut Inode,
        target: &[u8],
    ) -> Result<(), Stop> {
        let pages: Vec<&[u8]> = target.chunks(TEXT_CAPACITY).collect();
        inode.first_class = pages.len().next_power_of_two().ilog2() as u8;
        let extent = self.allocate_extent(inode.first_class)?;
        for (page, part) in pages.iter().enumerate() {
            let at = Offset(extent.address().0 + page as u64 * PAGE);
            self.create_page(at, ino.lock(), Content::Text(TextPage::of(part)));
        }
        let mut extents = Box::new([None; EXTENTS_PER_INODE]);
        extents[0] = Some(extent);
        inode.body = Body::Runs(extents);
        inode.size = target.len() as u64;
        inode.blocks = pages.len() as u64 * (PAGE / 512);
        Ok(())
    }
}

/// The generation of a new inode. `sequence` tells apart the inodes of one session. Every bit of the
/// session's newest grant counts, because sessions that do the same work have the same sequences.
const fn generation(newest: lockservice::Grant, sequence: u64) -> u32 {
    let hash = newest.0.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
    (hash as u32).wrapping_add(sequence as u32)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use lockservice::Grant;

    use super::generation;

    #[test]
    fn sessions_that_repeat_their_work_get_other_generations() {
        // A nightly job of ten years, in a cluster that grants 2^26 locks a day.
        let nightly = (0..3653).map(|day| generation(Grant(day << 26), 7));
        assert_eq!(nightly.collect::<BTreeSet<_>>().len(), 3653);
    }
}
