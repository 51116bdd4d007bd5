//! Compares and copies the attributes of files.

use std::{
    collections::BTreeMap,
    fs::{Metadata, Permissions},
    io,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown},
};

use rustix::{
    fs::{
        AtFlags, CWD, IFlags, Timespec, Timestamps, XattrFlags, getxattr, ioctl_getflags,
        ioctl_setflags, listxattr, removexattr, setxattr, utimensat,
    },
    io::Errno,
    process::{getegid, geteuid, getgroups},
};

use crate::node::Node;

const ACLS: [&[u8]; 2] = [fs::permissions::ACCESS_ACL, fs::permissions::DEFAULT_ACL];
/// Linux's limit on a value, and on the list of names.
const MAX_XATTR_BYTES: usize = 64 << 10;
const SETUID: u32 = 0o4000;
const SETGID: u32 = 0o2000;
/// What the caller needs to fill a directory.
pub(crate) const OWNER_BITS: u32 = 0o700;

/// The attributes that `stat` shows and a restore keeps.
pub(crate) fn summary(it: &Metadata) -> impl PartialEq + use<> {
    (it.mode(), it.uid(), it.gid(), it.rdev(), it.len(), it.mtime(), it.mtime_nsec())
}

/// Whether `new` has the attributes that this caller's restore gives a copy of the file `old`.
pub(crate) fn are_copied(old: &Node, new: &Node) -> io::Result<bool> {
    let (from, to) = (&old.metadata, &new.metadata);
    let content = |it: &Metadata| (it.rdev(), it.len(), it.mtime(), it.mtime_nsec());
    if content(from) != content(to) || to.mode() != safe_mode(from, to) {
        return Ok(false);
    }
    let is_limited = !geteuid().is_root() && to.uid() == geteuid().as_raw();
    let is_member = getgroups()?.into_iter().chain([getegid()]).any(|it| it.as_raw() == from.gid());
    let has_group = from.gid() == to.gid();
    if !is_limited && from.uid() != to.uid() || !has_group && (is_member || !is_limited) {
        return Ok(false);
    }
    let settable = |node: &Node| -> io::Result<_> {
        let mut all = xattrs(node)?;
        // The mode for another group changes the ACL.
        let is_acl = |name: &[u8]| has_group && ACLS.contains(&name);
        all.retain(|name, _| !is_limited || name.starts_with(b"user.") || is_acl(name));
        Ok(all)
    };
    Ok(settable(old)? == settable(new)?)
}

/// The mode for a copy of `old`. A program must not run as another user or group than the old one
/// did, and nobody may gain access because the group differs.
fn safe_mode(old: &Metadata, new: &Metadata) -> u32 {
    let mut mode = old.mode();
    for (bit, is_same) in [(SETUID, old.uid() == new.uid()), (SETGID, old.gid() == new.gid())] {
        mode &= if is_same { u32::MAX } else { !bit };
    }
    if old.gid() != new.gid() {
        let common = mode & mode >> 3 & 0o007;
        mode = mode & !0o077 | common << 3 | common;
    }
    mode
}

/// What decides who may use a file.
pub(crate) fn access_of(node: &Node) -> io::Result<impl PartialEq + use<>> {
    let (it, mut acls) = (node.file().metadata()?, xattrs(node)?);
    acls.retain(|name, _| ACLS.contains(&&name[..]));
    Ok((it.mode(), it.uid(), it.gid(), acls))
}

/// The flags of `chattr`, of a regular file or a directory that the caller may read.
pub(crate) fn flags_of(node: &Node) -> Option<IFlags> {
    let has_flags = node.metadata.is_file() || node.metadata.is_dir();
    ioctl_getflags(has_flags.then(|| node.open().ok())??).ok()
}

/// The extended attributes that the caller may read.
pub(crate) fn xattrs(node: &Node) -> io::Result<BTreeMap<Vec<u8>, Vec<u8>>> {
    let (path, mut all) = (node.path(), BTreeMap::new());
    let mut names = vec![0; MAX_XATTR_BYTES];
    let length = listxattr(&path, &mut names[..])?;
    for name in names[..length].split(|byte| *byte == 0).filter(|name| !name.is_empty()) {
        let mut value = vec![0; MAX_XATTR_BYTES];
        match getxattr(&path, name, &mut value[..]) {
            Err(Errno::ACCESS | Errno::NODATA) => {}
            length => {
                let length = length.map_err(|it| node.explained(it))?;
                all.insert(name.to_vec(), value[..length].to_vec());
            }
        }
    }
    Ok(all)
}

/// Gives one new file the attributes of an old one, as far as the caller may.
pub(crate) struct Copier<'a> {
    old: &'a Node,
    new: &'a Node,
    /// Whether an attribute was refused.
    pub(crate) is_partial: bool,
}

impl<'a> Copier<'a> {
    pub(crate) const fn new(old: &'a Node, new: &'a Node) -> Self {
        Self { old, new, is_partial: false }
    }

    /// Returns whether the call has succeeded. A refusal is no error.
    fn attempt(&mut self, result: Result<(), impl Into<io::Error>>) -> io::Result<bool> {
        let Err(error) = result.map_err(Into::into) else { return Ok(true) };
        // An ID that the caller's user namespace lacks is invalid.
        let refusals = [Errno::PERM, Errno::ACCESS, Errno::OPNOTSUPP, Errno::INVAL];
        if !Errno::from_io_error(&error).is_some_and(|errno| refusals.contains(&errno)) {
            return Err(error);
        }
        self.is_partial = true;
        Ok(false)
    }

    /// Copies the owner, the extended attributes and the mode. A directory stays open to its owner.
    pub(crate) fn access(&mut self) -> io::Result<()> {
        let (old, new, path) = (&self.old.metadata, &self.new.metadata, self.new.path());
        // A new owner clears the setuid bit and the file's capabilities, so it comes first.
        if old.uid() != new.uid() {
            self.attempt(chown(&path, Some(old.uid()), None))?;
        }
        if old.gid() != new.gid() {
            self.attempt(chown(&path, None, Some(old.gid())))?;
        }
        let (mut wanted, present) = (xattrs(self.old)?, xattrs(self.new)?);
        let is_extra = |name: &&Vec<u8>| ACLS.contains(&&name[..]) && !wanted.contains_key(*name);
        for name in present.keys().filter(is_extra) {
            self.attempt(removexattr(&path, &name[..]))?;
        }
        wanted.retain(|name, value| present.get(name) != Some(value));
        // An ACL can take the permission to write the others.
        let (acls, others): (Vec<_>, Vec<_>) =
            wanted.iter().partition(|it| ACLS.contains(&&it.0[..]));
        for (name, value) in others.into_iter().chain(acls) {
            self.attempt(setxattr(&path, &name[..], value, XattrFlags::empty()))?;
        }
        self.mode(if old.is_dir() { OWNER_BITS } else { 0 })
    }

    fn mode(&mut self, added: u32) -> io::Result<()> {
        let (old, new) = (&self.old.metadata, self.new.file().metadata()?);
        let mode = safe_mode(old, &new) | added;
        if !old.is_symlink() && mode != new.mode() {
            self.attempt(std::fs::set_permissions(self.new.path(), Permissions::from_mode(mode)))?;
        }
        Ok(())
    }

    /// Takes the rights from a directory's owner that it had only to be filled.
    pub(crate) fn close(&mut self) -> io::Result<()> {
        self.mode(0)
    }

    /// Copies the times, and closes a directory. Call this after the last change of the content.
    pub(crate) fn finish(&mut self) -> io::Result<()> {
        let old = &self.old.metadata;
        if old.is_dir() {
            self.close()?;
        }
        let times = Timestamps {
            last_access: Timespec { tv_sec: old.atime(), tv_nsec: old.atime_nsec() },
            last_modification: Timespec { tv_sec: old.mtime(), tv_nsec: old.mtime_nsec() },
        };
        self.attempt(utimensat(CWD, self.new.path(), &times, AtFlags::empty())).map(drop)
    }

    /// Copies the flags of `chattr`, which can forbid any further change. Both files must be open.
    pub(crate) fn flags(&mut self, old: &std::fs::File, new: &std::fs::File) -> io::Result<()> {
        let flags = ioctl_getflags(old)?;
        if !flags.is_empty() {
            self.attempt(ioctl_setflags(new, flags))?;
        }
        Ok(())
    }
}
