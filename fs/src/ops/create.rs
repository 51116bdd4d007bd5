//! Making: inodes under new names or without one, and new names for old ones.
//!
//! A new inode may need [`Features::LARGE_XATTRS`] for the ACLs that it inherits.

use blockstore::{Offset, PAGE};
use lockservice::Mode;

use super::{PERMISSIONS, SETGID, SETUID, type_of};
use crate::{
    error::Error,
    fs::Fs,
    layout::{
        features::Features,
        geometry::{InodeNo, RUNS},
        inode::{Body, FileType, Inode, InodeBlock, InodeFlags, SHORT_TARGET},
        text::{ROOM, TextPage},
    },
    ops::{dir::check_name, flags::protects},
    state::Content,
    txn::{After, Need, Stop, Tx},
    types::{Caller, Entry, Kind, Node},
};

/// The longest target of a symbolic link.
pub(super) const MAX_TARGET: usize = 4095;

impl Fs {
    /// Makes an inode of any kind under a new name; for a file it does not open it.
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
        self.run_with_feature(Features::LARGE_XATTRS, |tx| {
            let ino = tx.make(parent, name, &node, caller)?;
            tx.made(ino, self)
        })
        .await
    }

    /// Makes a regular file and opens it, in one operation; see [`Fs::release`].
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
        self.run_with_feature(Features::LARGE_XATTRS, |tx| {
            let ino = tx.make(parent, name, &node, caller)?;
            tx.after.push(After::Opened(ino));
            tx.made(ino, self)
        })
        .await
    }

    /// As [`Fs::create`]; but if the name leads to a file that the caller owns and may read and write, that is opened, and
    /// with `truncate` emptied. Of an owner the mode tells all; of others the groups are not known here.
    ///
    /// # Errors
    /// [`Error::Exists`] if it leads to anything else.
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
        self.run_with_feature(Features::LARGE_XATTRS, |tx| {
            tx.changing()?;
            tx.hold(parent.lock(), Mode::Exclusive)?;
            let ino = match tx.find(parent, name)? {
                None => tx.make(parent, name, &node, caller)?,
                Some((ino, FileType::Regular)) => tx.take_own(ino, caller, truncate)?,
                Some(_) => return Err(Error::Exists.into()),
            };
            tx.after.push(After::Opened(ino));
            tx.made(ino, self)
        })
        .await
    }

    /// Makes a regular file without a name and opens it (`O_TMPFILE`). The file inherits from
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
        let node = Node::file(mode);
        self.run_with_feature(Features::LARGE_XATTRS, |tx| {
            tx.changing()?;
            let above = tx.live(parent)?;
            if above.file_type() != Some(FileType::Directory) {
                return Err(Error::NotDirectory.into());
            }
            if above.links == 0 {
                return Err(Error::NotFound.into());
            }
            tx.check_mutable(parent)?;
            let ino = tx.new_inode(parent, &node, caller)?;
            let inode = tx.inode_mut(ino)?;
            inode.links = 0;
            inode.set_linkable(true);
            // Opened first, or the orphan would be queued for freeing.
            tx.after.push(After::Opened(ino));
            tx.set_orphan(ino, true)?;
            tx.made(ino, self)
        })
        .await
    }

    /// Another name for `ino`, or the first one for an open file from [`Fs::create_unnamed`].
    ///
    /// # Errors
    /// [`Error::NotPermitted`] for directories; [`Error::Exists`].
    pub async fn link(&self, ino: InodeNo, parent: InodeNo, name: &[u8]) -> Result<Entry, Error> {
        check_name(name)?;
        let mut cleaned = Vec::new();
        self.run(|tx| {
            let inode = tx.live(ino)?;
            let kind = inode.file_type().ok_or(Error::Stale)?;
            if kind == FileType::Directory {
                return Err(Error::NotPermitted.into());
            }
            let (unnamed, linkable) = (inode.links == 0, inode.is_linkable());
            if unnamed && !(linkable && tx.state.opens.contains_key(&ino)) {
                return Err(Error::NotFound.into());
            }
            tx.vacant(parent, name)?;
            tx.check_unprotected(ino)?;
            if unnamed {
                tx.name_first(ino, &mut cleaned)?;
            }
            tx.insert(parent, name, ino, kind)?;
            tx.dir_changed(parent)?;
            tx.add_link(ino)?;
            let now = tx.now();
            tx.inode_mut(ino)?.ctime = now;
            tx.made(ino, self)
        })
        .await
    }
}

impl Tx<'_> {
    /// `name` is not in `parent`, which is a directory that still has a name.
    fn vacant(&mut self, parent: InodeNo, name: &[u8]) -> Result<(), Stop> {
        // The right to change it is asked for first: the look under a shared lock would be lost.
        self.changing()?;
        self.hold(parent.lock(), Mode::Exclusive)?;
        if self.find(parent, name)?.is_some() {
            return Err(Error::Exists.into());
        }
        if self.inode(parent)?.links == 0 {
            return Err(Error::NotFound.into());
        }
        self.check_mutable(parent)
    }

    /// File `ino` stands in for one that `caller` wanted to make, if nothing about it needs a closer look.
    fn take_own(&mut self, ino: InodeNo, caller: Caller, truncate: bool) -> Result<InodeNo, Stop> {
        self.hold(ino.lock(), Mode::Exclusive)?;
        let inode = self.live(ino)?;
        let is_plain = inode.mode & (SETUID | SETGID | 0o600) == 0o600 && !protects(inode.flags());
        if inode.uid != caller.uid || !is_plain {
            return Err(Error::Exists.into());
        }
        if truncate {
            self.can_resize(ino, 0)?;
            let now = self.now();
            let inode = self.inode_mut(ino)?;
            (inode.mtime, inode.ctime) = (now, now);
            self.resize(ino, 0)?;
        }
        Ok(ino)
    }

    /// The unnamed file `ino` stops being an orphan.
    fn name_first(&mut self, ino: InodeNo, cleaned: &mut Vec<InodeNo>) -> Result<(), Stop> {
        // The file may have been reopened after freeing began.
        let is_busy = self.state.inodes.get(&ino).is_some_and(|slot| slot.writing);
        if is_busy && self.state.freeing.contains(&ino.segment().inode_map_lock()) {
            return Err(Need::Quiet(ino).into());
        }
        self.inode_mut(ino)?.set_linkable(false);
        self.written_first(ino, cleaned)?;
        self.set_orphan(ino, false)
    }

    pub(super) fn make(
        &mut self,
        parent: InodeNo,
        name: &[u8],
        node: &Node,
        caller: Caller,
    ) -> Result<InodeNo, Stop> {
        self.vacant(parent, name)?;
        let ino = self.new_inode(parent, node, caller)?;
        self.insert(parent, name, ino, type_of(node.kind))?;
        self.dir_changed(parent)?;
        if node.kind == Kind::Directory {
            self.add_link(parent)?;
        }
        Ok(ino)
    }

    /// Allocates and initializes an inode that inherits from `parent`, without naming it.
    fn new_inode(&mut self, parent: InodeNo, node: &Node, caller: Caller) -> Result<InodeNo, Stop> {
        let kind = type_of(node.kind);
        let directory = kind == FileType::Directory;
        let new = self.inherit(parent, kind, node.mode & PERMISSIONS, caller.umask)?;
        let ino = self.take_inode()?;
        let (now, above) = (self.now(), self.inode(parent)?);
        let mut inode =
            InodeBlock::from(Inode::new(kind.mode_bits() | new.mode, caller.uid, caller.gid));
        if directory || kind == FileType::Regular {
            inode.set_flags(above.flags() & (InodeFlags::NODUMP | InodeFlags::NOATIME));
        }
        if above.mode & SETGID != 0 {
            inode.gid = above.gid;
            if directory {
                inode.mode |= SETGID;
            }
        }
        (inode.atime, inode.mtime, inode.ctime, inode.btime) = (now, now, now, now);
        inode.links = if directory { 2 } else { 1 };
        inode.generation = self.state.number() as u32 ^ (self.fs.locks.newest().0 as u32) << 16;
        match node.kind {
            Kind::Directory => inode.parent = parent,
            Kind::CharDevice | Kind::BlockDevice => inode.device = node.rdev,
            Kind::Symlink if node.target.len() <= SHORT_TARGET => {
                inode.size = node.target.len() as u64;
                inode.body = Body::Target(node.target.as_ref().into());
            }
            Kind::Symlink => self.long_target(ino, &mut inode, &node.target)?,
            Kind::File | Kind::Fifo | Kind::Socket => {}
        }
        self.fresh_inode(ino, inode)?;
        for (name, value) in &new.xattrs {
            self.put_xattr(ino, name, Some(value))?;
        }
        Ok(ino)
    }

    /// The target of a symbolic link that does not fit in its inode: pages of its own, which are in
    /// the log with its name.
    fn long_target(&mut self, ino: InodeNo, inode: &mut Inode, target: &[u8]) -> Result<(), Stop> {
        let pages: Vec<&[u8]> = target.chunks(ROOM).collect();
        inode.first_class = pages.len().next_power_of_two().ilog2() as u8;
        let run = self.take_run(inode.first_class)?;
        for (page, part) in pages.iter().enumerate() {
            let at = Offset(run.address().0 + page as u64 * PAGE);
            self.fresh(at, ino.lock(), Content::Text(TextPage::of(part)));
        }
        let mut runs = Box::new([None; RUNS]);
        runs[0] = Some(run);
        inode.body = Body::Runs(runs);
        inode.size = target.len() as u64;
        inode.blocks = pages.len() as u64 * (PAGE / 512);
        Ok(())
    }

    fn made(&mut self, ino: InodeNo, fs: &Fs) -> Result<Entry, Stop> {
        self.after.push(After::Referenced(ino));
        self.entry(ino, fs.valid_until())
    }
}
