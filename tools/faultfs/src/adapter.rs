//! Translates FUSE requests into [`Disk`] calls, one at a time.
//!
//! Kernel caching is disabled, so that each write and sync of a process arrives immediately.

use std::{
    collections::BTreeMap,
    ffi::{OsStr, OsString},
    fs::Metadata,
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher},
    io,
    os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt},
    time::{Duration, SystemTime},
};

use fuser::{
    Errno, FallocateFlags, FileAttr, FileHandle, FileType, FopenFlags, Generation, INodeNo,
    LockOwner, Mode, OpenFlags, Owner, RenameFlags, ReplyAttr, ReplyCreate, ReplyData,
    ReplyDirectory, ReplyEmpty, ReplyEntry, ReplyOpen, ReplyStatfs, ReplyWrite, Request,
    SecurityContext, SetAttr, WriteFlags,
};
use parking_lot::Mutex;

use crate::{
    control::CONTROL,
    disk::{Disk, ROOT},
};

const CONTROL_INO: u64 = u64::MAX;
const NO_CACHING: Duration = Duration::ZERO;
const KEEP_SIZE: i32 = 1;

pub(super) struct Adapter(Mutex<Disk>);

impl Adapter {
    pub(super) fn new(disk: Disk) -> Self {
        Self(Mutex::new(disk))
    }

    fn execute(&self, bytes: &[u8]) -> io::Result<()> {
        let text = std::str::from_utf8(bytes).map_err(|_| io::ErrorKind::InvalidInput)?;
        for line in text.lines().filter(|line| !line.trim().is_empty()) {
            let command =
                line.parse().map_err(|()| io::Error::from(io::ErrorKind::InvalidInput))?;
            self.0.lock().execute(command)?;
        }
        Ok(())
    }

    fn control(&self) -> FileAttr {
        let size = self.0.lock().status_line().len() as u64;
        FileAttr { size, ..default_attributes(CONTROL_INO, FileType::RegularFile, 0o600) }
    }
}

fn default_attributes(ino: u64, kind: FileType, perm: u16) -> FileAttr {
    let epoch = SystemTime::UNIX_EPOCH;
    FileAttr {
        ino: INodeNo(ino),
        size: 0,
        blocks: 0,
        atime: epoch,
        mtime: epoch,
        ctime: epoch,
        crtime: epoch,
        kind,
        perm,
        nlink: 1,
        uid: rustix::process::geteuid().as_raw(),
        gid: rustix::process::getegid().as_raw(),
        rdev: 0,
        blksize: 4096,
        flags: 0,
    }
}

fn kind(metadata: &Metadata) -> FileType {
    let kind = metadata.file_type();
    if kind.is_dir() {
        FileType::Directory
    } else if kind.is_symlink() {
        FileType::Symlink
    } else if kind.is_socket() {
        FileType::Socket
    } else {
        FileType::RegularFile
    }
}

fn attributes(ino: u64, metadata: &Metadata) -> FileAttr {
    let or_epoch = |time: io::Result<SystemTime>| time.unwrap_or(SystemTime::UNIX_EPOCH);
    FileAttr {
        size: metadata.len(),
        blocks: metadata.blocks(),
        atime: or_epoch(metadata.accessed()),
        mtime: or_epoch(metadata.modified()),
        ctime: or_epoch(metadata.modified()),
        nlink: metadata.nlink() as u32,
        uid: metadata.uid(),
        gid: metadata.gid(),
        ..default_attributes(ino, kind(metadata), (metadata.permissions().mode() & 0o7777) as u16)
    }
}

/// Converts an I/O error to the errno for the reply.
fn errno(error: &io::Error) -> Errno {
    Errno::from_i32(error.raw_os_error().unwrap_or(match error.kind() {
        io::ErrorKind::DirectoryNotEmpty => 39,
        io::ErrorKind::AlreadyExists => 17,
        io::ErrorKind::InvalidInput => 22,
        io::ErrorKind::NotFound => 2,
        _ => 5,
    }))
}

fn entry(reply: ReplyEntry, result: io::Result<(u64, Metadata)>) {
    match result {
        Ok((ino, metadata)) => {
            reply.entry(&NO_CACHING, &attributes(ino, &metadata), Generation(0));
        }
        Err(error) => reply.error(errno(&error)),
    }
}

fn empty(reply: ReplyEmpty, result: io::Result<()>) {
    match result {
        Ok(()) => reply.ok(),
        Err(error) => reply.error(errno(&error)),
    }
}

impl fuser::Filesystem for Adapter {
    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        if parent.0 == ROOT && name == CONTROL {
            return reply.entry(&NO_CACHING, &self.control(), Generation(0));
        }
        entry(reply, self.0.lock().lookup(parent.0, name));
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        if ino.0 == CONTROL_INO {
            return reply.attr(&NO_CACHING, &self.control());
        }
        let result = self.0.lock().stat(ino.0);
        match result {
            Ok((ino, metadata)) => reply.attr(&NO_CACHING, &attributes(ino, &metadata)),
            // The root must stay accessible, or the control file could not restore the power.
            Err(_) if ino.0 == ROOT => {
                reply.attr(&NO_CACHING, &default_attributes(ROOT, FileType::Directory, 0o755));
            }
            Err(error) => reply.error(errno(&error)),
        }
    }

    fn setattr(
        &self,
        request: &Request,
        ino: INodeNo,
        SetAttr { mode, size, .. }: SetAttr,
        handle: Option<FileHandle>,
        _kill_suid_gid: bool,
        reply: ReplyAttr,
    ) {
        if ino.0 != CONTROL_INO {
            let mut disk = self.0.lock();
            let resized = size.map_or(Ok(()), |size| disk.set_length(ino.0, size));
            let changed = resized
                .and_then(|()| mode.map_or(Ok(()), |mode| disk.chmod(ino.0, mode.bits().into())));
            if let Err(error) = changed {
                return reply.error(errno(&error));
            }
        }
        self.getattr(request, ino, handle, reply);
    }

    fn mkdir(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        _: Mode,
        _: Mode,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        entry(reply, self.0.lock().mkdir(parent.0, name));
    }

    fn unlink(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        empty(reply, self.0.lock().remove(parent.0, name, false));
    }

    fn rmdir(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        empty(reply, self.0.lock().remove(parent.0, name, true));
    }

    fn rename(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        new_parent: INodeNo,
        new_name: &OsStr,
        flags: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        if flags.contains(RenameFlags::RENAME_EXCHANGE) {
            return reply.error(Errno::EINVAL);
        }
        let replace = !flags.contains(RenameFlags::RENAME_NOREPLACE);
        let (from, to) = ((parent.0, name), (new_parent.0, new_name));
        empty(reply, self.0.lock().rename(from, to, replace));
    }

    fn open(&self, _: &Request, ino: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        if ino.0 == CONTROL_INO {
            return reply.opened(FileHandle(0), FopenFlags::FOPEN_DIRECT_IO);
        }
        match self.0.lock().open_file(ino.0) {
            Ok(handle) => reply.opened(FileHandle(handle), FopenFlags::FOPEN_DIRECT_IO),
            Err(error) => reply.error(errno(&error)),
        }
    }

    fn create(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        umask: Mode,
        _flags: OpenFlags,
        _kill_suid_gid: bool,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let mut disk = self.0.lock();
        let created_file = disk.create(parent.0, name).and_then(|(ino, _, handle)| {
            disk.chmod(ino, (mode - umask).bits().into())?;
            disk.stat(ino).map(|(ino, metadata)| (ino, metadata, handle))
        });
        match created_file {
            Ok((ino, metadata, handle)) => reply.created(
                &NO_CACHING,
                &attributes(ino, &metadata),
                Generation(0),
                FileHandle(handle),
                FopenFlags::FOPEN_DIRECT_IO,
            ),
            Err(error) => reply.error(errno(&error)),
        }
    }

    fn read(
        &self,
        _: &Request,
        ino: INodeNo,
        handle: FileHandle,
        offset: u64,
        size: u32,
        _flags: OpenFlags,
        _owner: Option<LockOwner>,
        reply: ReplyData,
    ) {
        if ino.0 == CONTROL_INO {
            let text = self.0.lock().status_line();
            let from = text.len().min(offset as usize);
            return reply.data(&text.as_bytes()[from..]);
        }
        match self.0.lock().read(handle.0, offset, size as usize) {
            Ok(bytes) => reply.data(&bytes),
            Err(error) => reply.error(errno(&error)),
        }
    }

    fn write(
        &self,
        _: &Request,
        ino: INodeNo,
        handle: FileHandle,
        offset: u64,
        data: &[u8],
        _write_flags: WriteFlags,
        _flags: OpenFlags,
        _owner: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let result = if ino.0 == CONTROL_INO {
            self.execute(data)
        } else {
            self.0.lock().write(handle.0, offset, data)
        };
        match result {
            Ok(()) => reply.written(data.len() as u32),
            Err(error) => reply.error(errno(&error)),
        }
    }

    fn flush(&self, _: &Request, _: INodeNo, _: FileHandle, _: LockOwner, reply: ReplyEmpty) {
        reply.ok();
    }

    fn release(
        &self,
        _: &Request,
        _ino: INodeNo,
        handle: FileHandle,
        _flags: OpenFlags,
        _owner: Option<LockOwner>,
        _flush: bool,
        reply: ReplyEmpty,
    ) {
        self.0.lock().close(handle.0);
        reply.ok();
    }

    fn fsync(&self, _: &Request, ino: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        empty(reply, self.0.lock().sync(ino.0));
    }

    fn fsyncdir(&self, _: &Request, ino: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        empty(reply, self.0.lock().sync_directory(ino.0));
    }

    fn readdir(
        &self,
        _: &Request,
        ino: INodeNo,
        _handle: FileHandle,
        offset: u64,
        mut reply: ReplyDirectory,
    ) {
        let entries = match self.0.lock().list(ino.0) {
            Ok(entries) => entries,
            Err(error) => return reply.error(errno(&error)),
        };
        for (cookie, (name, metadata)) in after_cookie(entries, offset) {
            if reply.add(INodeNo(metadata.ino()), cookie, kind(&metadata), name) {
                break;
            }
        }
        reply.ok();
    }

    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        let result = self.0.lock().backing().and_then(|dir| Ok(rustix::fs::fstatvfs(&dir)?));
        match result {
            Ok(s) => reply.statfs(
                s.f_blocks,
                s.f_bfree,
                s.f_bavail,
                s.f_files,
                s.f_ffree,
                s.f_bsize as u32,
                255,
                s.f_frsize as u32,
            ),
            Err(error) => reply.error(errno(&error)),
        }
    }

    fn fallocate(
        &self,
        _: &Request,
        ino: INodeNo,
        _handle: FileHandle,
        offset: u64,
        length: u64,
        mode: FallocateFlags,
        reply: ReplyEmpty,
    ) {
        let mut disk = self.0.lock();
        let result = match mode.bits() {
            // Preallocation is ignored: this disk does not model space.
            KEEP_SIZE => Ok(()),
            0 => disk.stat(ino.0).and_then(|(_, metadata)| {
                let end = offset.saturating_add(length);
                if end > metadata.len() { disk.set_length(ino.0, end) } else { Ok(()) }
            }),
            _ => return reply.error(Errno::EOPNOTSUPP),
        };
        empty(reply, result);
    }
}

/// The entries that follow `cookie`, with their own cookies. A cookie depends only on the name, so a
/// change of the directory makes no listing repeat or skip another entry.
fn after_cookie<T>(entries: Vec<(OsString, T)>, cookie: u64) -> BTreeMap<u64, (OsString, T)> {
    let cookie_of =
        |name: &OsString| (BuildHasherDefault::<DefaultHasher>::new().hash_one(name) >> 2) + 1;
    let entries = entries.into_iter().map(|entry| (cookie_of(&entry.0), entry));
    entries.filter(|(own, _)| *own > cookie).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_entry_does_not_repeat_another() {
        let entries = |names: &[&str]| names.iter().map(|name| (name.into(), ())).collect();
        let last = *after_cookie(entries(&["log"]), 0).keys().last().unwrap();
        let rest = after_cookie(entries(&["checkpoint", "log"]), last);
        assert!(rest.values().all(|(name, ())| name != "log"));
    }
}
