//! Translates each fuser callback into a [`FileSystem`] call. The adapter has no policy: it only
//! rejects requests that it cannot translate. Results are sent by the `response` module.

mod dispatch;

use std::{
    ffi::OsStr,
    io,
    os::unix::ffi::OsStrExt,
    path::Path,
    sync::{Arc, OnceLock},
};

use fuser::{
    FileHandle, INodeNo, KernelConfig, LockOwner, LockType, Mode, OpenFlags, Owner, ReplyAttr,
    ReplyCreate, ReplyData, ReplyDirectory, ReplyDirectoryPlus, ReplyEmpty, ReplyEntry, ReplyLock,
    ReplyOpen, ReplyStatfs, ReplyWrite, ReplyXattr, Request, SecurityContext, SetAttr, WriteFlags,
};

use self::dispatch::{LockApi, process};
use crate::{
    Errno,
    convert::{
        allocate_in, flags_in, kind_in, lock_in, new_node, owner_in, time_in, whence_in,
        write_options_in, xattr_mode_in,
    },
    filesystem::{CopyRange, FileSystem},
    init::{Negotiated, negotiate},
    ioctl::Command,
    lock_waits::LockWaits,
    operation::Operation as Op,
    reader_pause::WAKE_ATTRIBUTE,
    response::{
        Copied, Created, IoctlOutput, Listing, Offset, OpenDirectory, OpenFile, Reply as _,
        Written, Xattr,
    },
    root::Root,
    runner::Runner,
    types::{FileLock, Found, Ino, Kind, LockKind, RenameFlags, SetAttributes},
};

/// Directory entries requested per READDIR: about what fits in the kernel's usual 32 KiB buffer.
const READDIR_BATCH: usize = 1024;
/// The same limit for READDIRPLUS, whose entries are larger.
const READDIRPLUS_BATCH: usize = 192;
/// The most that one request copies. It is a whole number of pages, so the next one is aligned too.
const MAX_COPY_BYTES: u32 = !0xfff;

/// Implements fuser's trait on top of a [`FileSystem`].
pub(crate) struct Adapter<F> {
    pub(crate) fs: Arc<F>,
    pub(crate) runner: Runner,
    pub(crate) root: Root,
    pub(crate) lock_waits: Arc<LockWaits>,
    /// Already set if another process has made the mount.
    pub(crate) negotiated: Arc<OnceLock<Negotiated>>,
    pub(crate) idmap: bool,
}

// Skipped because rustfmt would put each of fuser's many parameters on its own line, and a trait
// implementation cannot be split over files.
#[rustfmt::skip]
impl<F: FileSystem> fuser::Filesystem for Adapter<F> {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        let negotiated = negotiate(config, self.idmap);
        self.negotiated.get_or_init(|| negotiated);
        Ok(())
    }

    fn destroy(&self) {
        self.destroy_and_wait();
    }

    fn interrupt(&self, _: &Request, target: fuser::RequestId) -> Result<(), fuser::Errno> {
        self.runner.interrupts().deliver(target.0);
        Ok(())
    }

    fn lookup(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let root = self.root;
        let (parent, name) = (Ino(root.resolve(parent).0), name.as_bytes().to_vec());
        self.run(Op::Lookup, parent.0, request, reply, |fs| async move {
            // The kernel looks up `.` and `..` only to resolve a file handle.
            let entry = match name.as_slice() {
                b"." => Box::pin(fs.lookup_inode(parent)).await?,
                b".." => Box::pin(fs.lookup_parent(parent)).await?,
                name => return fs.lookup(parent, name).await,
            };
            root.entry(entry).map(Found::Entry)
        });
    }

    fn forget(&self, request: &Request, ino: INodeNo, count: u64) {
        let ino = self.root.resolve(ino);
        self.fs.forget(Ino(ino.0), count);
        self.runner.readers().after_forget(request.request_id().0);
    }

    fn getattr(
        &self, request: &Request, ino: INodeNo, handle: Option<FileHandle>, reply: ReplyAttr,
    ) {
        let ino = self.root.resolve(ino);
        let (handle, process) = (handle.map(|handle| handle.0), process(request));
        self.run(Op::Getattr, ino.0, request, reply, |fs| async move {
            fs.getattr(Ino(ino.0), handle, process).await
        });
    }

    fn statx(
        &self, request: &Request, ino: INodeNo, handle: Option<FileHandle>, _: fuser::StatxMask,
        reply: fuser::ReplyStatx,
    ) {
        let ino = self.root.resolve(ino);
        let handle = handle.map(|handle| handle.0);
        self.run(Op::Getattr, ino.0, request, reply, |fs| async move {
            fs.statx(Ino(ino.0), handle).await
        });
    }

    fn setattr(
        &self, request: &Request, ino: INodeNo, changes: SetAttr, handle: Option<FileHandle>,
        kill_suid_gid: bool, reply: ReplyAttr,
    ) {
        let ino = self.root.resolve(ino);
        let SetAttr { mode, uid, gid, size, atime, mtime, .. } = changes;
        let mode = mode.map(|mode| mode.bits());
        let (atime, mtime) = (atime.map(time_in), mtime.map(time_in));
        let set = SetAttributes { mode, uid, gid, size, atime, mtime };
        let process = process(request);
        let mut call = dispatch::call(Op::Setattr, ino.0, request);
        call.truncates_descriptor = size.is_some() && handle.is_some();
        let fs = self.fs.clone();
        self.runner.run(&self.fs, call, reply, async move {
            handle.map_or(Ok(()), |handle| fs.check_handle(Ino(ino.0), handle.0))?;
            fs.setattr(Ino(ino.0), process, set, kill_suid_gid).await
        });
    }

    fn readlink(&self, request: &Request, ino: INodeNo, reply: ReplyData) {
        self.run(Op::Readlink, ino.0, request, reply, |fs| async move {
            Ok(vec![fs.readlink(Ino(ino.0)).await?])
        });
    }

    fn mknod(
        &self, request: &Request, parent: INodeNo, name: &OsStr, kind: fuser::FileType, mode: Mode,
        umask: Mode, rdev: u32, owner: Owner, _: &[SecurityContext<'_>], reply: ReplyEntry,
    ) {
        self.make(request, parent, name, new_node(owner, kind_in(kind), mode, umask, rdev), reply);
    }

    fn mkdir(
        &self, request: &Request, parent: INodeNo, name: &OsStr, mode: Mode, umask: Mode,
        owner: Owner, _: &[SecurityContext<'_>], reply: ReplyEntry,
    ) {
        self.make(request, parent, name, new_node(owner, Kind::Directory, mode, umask, 0), reply);
    }

    fn unlink(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let parent = self.root.resolve(parent);
        let name = name.as_bytes().to_vec();
        self.run(Op::Unlink, parent.0, request, reply, |fs| async move {
            fs.unlink(Ino(parent.0), &name).await
        });
    }

    fn rmdir(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let parent = self.root.resolve(parent);
        let name = name.as_bytes().to_vec();
        self.run(Op::Rmdir, parent.0, request, reply, |fs| async move {
            fs.rmdir(Ino(parent.0), &name).await
        });
    }

    fn symlink(
        &self, request: &Request, parent: INodeNo, name: &OsStr, target: &Path, owner: Owner,
        _: &[SecurityContext<'_>], reply: ReplyEntry,
    ) {
        let parent = self.root.resolve(parent);
        let (name, target) = (name.as_bytes().to_vec(), target.as_os_str().as_bytes().to_vec());
        let caller = owner_in(owner);
        self.run(Op::Symlink, parent.0, request, reply, |fs| async move {
            fs.symlink(Ino(parent.0), &name, &target, caller).await
        });
    }

    fn rename(
        &self, request: &Request, parent: INodeNo, name: &OsStr, new_parent: INodeNo,
        new_name: &OsStr, flags: fuser::RenameFlags, owner: Option<Owner>, reply: ReplyEmpty,
    ) {
        let parent = self.root.resolve(parent);
        let new_parent = self.root.resolve(new_parent);
        let whiteout = owner.map(owner_in);
        let flags = RenameFlags {
            no_replace: flags.contains(fuser::RenameFlags::RENAME_NOREPLACE),
            exchange: flags.contains(fuser::RenameFlags::RENAME_EXCHANGE),
        };
        let (name, new_name) = (name.as_bytes().to_vec(), new_name.as_bytes().to_vec());
        self.run(Op::Rename, parent.0, request, reply, |fs| async move {
            let (from, to) = ((Ino(parent.0), &name[..]), (Ino(new_parent.0), &new_name[..]));
            match whiteout {
                Some(caller) => fs.rename_whiteout(from, to, flags, caller).await,
                None => fs.rename(from, to, flags).await,
            }
        });
    }

    fn link(
        &self, request: &Request, ino: INodeNo, parent: INodeNo, name: &OsStr, reply: ReplyEntry,
    ) {
        let parent = self.root.resolve(parent);
        let name = name.as_bytes().to_vec();
        self.run(Op::Link, ino.0, request, reply, |fs| async move {
            fs.link(Ino(ino.0), Ino(parent.0), &name).await
        });
    }

    // `_kill_suid_gid` of open, create and tmpfile concerns `O_TRUNC`. Without FUSE_ATOMIC_O_TRUNC
    // the kernel truncates an existing file with a SETATTR, which carries the same flag.
    fn open(
        &self, request: &Request, ino: INodeNo, flags: OpenFlags, _kill_suid_gid: bool,
        reply: ReplyOpen,
    ) {
        let ino = Ino(ino.0);
        self.run_open(Op::Open, ino.0, request, flags.0, reply, |fs, flags| async move {
            Ok(OpenFile(ino, fs.open(ino, flags).await?, flags))
        });
    }

    fn create(
        &self, request: &Request, parent: INodeNo, name: &OsStr, mode: Mode, umask: Mode,
        flags: OpenFlags, _kill_suid_gid: bool, owner: Owner, _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let parent = self.root.resolve(parent);
        let name = name.as_bytes().to_vec();
        let new = new_node(owner, Kind::File, mode, umask, 0);
        self.run_open(Op::Create, parent.0, request, flags.0, reply, |fs, flags| async move {
            Ok(Created(fs.create(Ino(parent.0), &name, new, flags).await?, flags))
        });
    }

    fn tmpfile(
        &self, request: &Request, parent: INodeNo, mode: Mode, umask: Mode, flags: OpenFlags,
        _kill_suid_gid: bool, owner: Owner, _: &[SecurityContext<'_>], reply: ReplyCreate,
    ) {
        let parent = self.root.resolve(parent);
        let new = new_node(owner, Kind::File, mode, umask, 0);
        self.run_open(Op::Create, parent.0, request, flags.0, reply, |fs, flags| async move {
            Ok(Created(fs.create_unnamed(Ino(parent.0), new, flags).await?, flags))
        });
    }

    fn release(
        &self, request: &Request, ino: INodeNo, handle: FileHandle, flags: OpenFlags,
        owner: Option<LockOwner>, _flush: bool, reply: ReplyEmpty,
    ) {
        let (ino, flags, owner) = (Ino(ino.0), flags_in(flags.0), owner.map(|owner| owner.0));
        self.run(Op::Release, ino.0, request, reply, |fs| async move {
            // If the unlock fails, the locks are released when the session ends.
            let _ = fs.unlock(ino, owner, Some(handle.0)).await;
            fs.release(ino, handle.0, flags).await
        });
    }

    fn read(
        &self, request: &Request, ino: INodeNo, handle: FileHandle, offset: u64, size: u32,
        _: OpenFlags, owner: Option<LockOwner>, reply: ReplyData,
    ) {
        self.runner.readers().before_copy(size as usize);
        let process = process(request);
        self.run(Op::Read, ino.0, request, reply, |fs| async move {
            // Only a read that bypasses the page cache has a lock owner.
            match owner {
                Some(_) => fs.read(Ino(ino.0), handle.0, offset, size).await,
                None => fs.read_into_cache(Ino(ino.0), handle.0, offset, size, process).await,
            }
        });
    }

    fn write(
        &self, request: &Request, ino: INodeNo, handle: FileHandle, offset: u64, data: &[u8],
        write_flags: WriteFlags, flags: OpenFlags, _: Option<LockOwner>, reply: ReplyWrite,
    ) {
        let readers = self.runner.readers();
        // The kernel's dirty limit bounds the writes of mapped pages.
        let counted = (!write_flags.contains(WriteFlags::FUSE_WRITE_CACHE))
            .then(|| readers.backlog.admit(data.len() as u64, || self.fs.progress()));
        if matches!(counted, Some(None)) {
            return reply.error(fuser::Errno::EIO);
        }
        readers.before_copy(data.len());
        // Copy the data, because the event loop reuses its buffer for the next request.
        let (bytes, written) = (world::buffer::concatenate(&[data]), Written(data.len() as u32));
        let (options, process) = (write_options_in(write_flags, flags.0), process(request));
        self.run(Op::Write, ino.0, request, reply, |fs| async move {
            let _counted = counted;
            fs.write(Ino(ino.0), handle.0, offset, bytes, options, process).await?;
            Ok(written)
        });
    }

    fn flush(
        &self, request: &Request, ino: INodeNo, handle: FileHandle, owner: LockOwner,
        reply: ReplyEmpty,
    ) {
        self.run(Op::Flush, ino.0, request, reply, |fs| async move {
            let unlocked = fs.unlock(Ino(ino.0), Some(owner.0), None).await;
            fs.flush(Ino(ino.0), handle.0).await.and(unlocked)
        });
    }

    fn getlk(
        &self, request: &Request, ino: INodeNo, _: FileHandle, owner: LockOwner, first: u64,
        last: u64, kind: LockType, reply: ReplyLock,
    ) {
        let ino = self.root.resolve(ino);
        let lock = lock_in(owner, 0, (first, last), kind);
        self.run(Op::Lock, ino.0, request, reply, |fs| async move {
            let conflict = fs.getlk(Ino(ino.0), lock).await?;
            Ok(conflict.unwrap_or(FileLock { kind: LockKind::Unlock, ..lock }))
        });
    }

    fn setlk(
        &self, request: &Request, ino: INodeNo, handle: FileHandle, owner: LockOwner, first: u64,
        last: u64, kind: LockType, pid: u32, sleep: bool, reply: ReplyEmpty,
    ) {
        let lock = lock_in(owner, pid, (first, last), kind);
        self.lock(request, LockApi::Fcntl, (ino, handle), lock, sleep, reply);
    }

    fn flock(
        &self, request: &Request, ino: INodeNo, handle: FileHandle, owner: LockOwner,
        kind: LockType, pid: u32, sleep: bool, reply: ReplyEmpty,
    ) {
        let lock = lock_in(owner, pid, (0, i64::MAX.unsigned_abs()), kind);
        self.lock(request, LockApi::Flock, (ino, handle), lock, sleep, reply);
    }

    fn fsync(
        &self, request: &Request, ino: INodeNo, handle: FileHandle, datasync: bool,
        reply: ReplyEmpty,
    ) {
        self.run(Op::Fsync, ino.0, request, reply, |fs| async move {
            fs.fsync(Ino(ino.0), datasync).await?;
            fs.check_handle(Ino(ino.0), handle.0)
        });
    }

    fn syncfs(&self, request: &Request, _: INodeNo, reply: ReplyEmpty) {
        self.run(Op::Syncfs, Ino::ROOT.0, request, reply, |fs| async move { fs.syncfs().await });
    }

    fn opendir(&self, request: &Request, ino: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        let ino = self.root.resolve(ino);
        self.run(Op::Opendir, ino.0, request, reply, |fs| async move {
            Ok(OpenDirectory(Ino(ino.0), fs.opendir(Ino(ino.0)).await?))
        });
    }

    fn readdir(
        &self, request: &Request, ino: INodeNo, handle: FileHandle, offset: u64,
        reply: ReplyDirectory,
    ) {
        let ino = self.root.resolve(ino);
        self.run(Op::Readdir, ino.0, request, reply, |fs| async move {
            fs.check_handle(Ino(ino.0), handle.0)?;
            fs.readdir(Ino(ino.0), offset, READDIR_BATCH, false).await
        });
    }

    fn readdirplus(
        &self, request: &Request, ino: INodeNo, handle: FileHandle, offset: u64,
        reply: ReplyDirectoryPlus,
    ) {
        let ino = self.root.resolve(ino);
        self.run(Op::Readdir, ino.0, request, reply, |fs| async move {
            fs.check_handle(Ino(ino.0), handle.0)?;
            let entries = fs.readdir(Ino(ino.0), offset, READDIRPLUS_BATCH, true).await?;
            Ok(Listing(entries))
        });
    }

    fn releasedir(
        &self, request: &Request, ino: INodeNo, handle: FileHandle, _: OpenFlags, reply: ReplyEmpty,
    ) {
        let ino = self.root.resolve(ino);
        self.run(Op::Releasedir, ino.0, request, reply, |fs| async move {
            fs.releasedir(Ino(ino.0), handle.0).await
        });
    }

    fn fsyncdir(
        &self, request: &Request, ino: INodeNo, _: FileHandle, _datasync: bool, reply: ReplyEmpty,
    ) {
        let ino = self.root.resolve(ino);
        self.run(Op::Fsync, ino.0, request, reply, |fs| async move {
            fs.fsyncdir(Ino(ino.0)).await
        });
    }

    fn statfs(&self, request: &Request, ino: INodeNo, reply: ReplyStatfs) {
        let ino = Ino(self.root.resolve(ino).0);
        self.run(Op::Statfs, ino.0, request, reply, |fs| async move { fs.space(ino).await });
    }

    fn getxattr(
        &self, request: &Request, ino: INodeNo, name: &OsStr, size: u32, reply: ReplyXattr,
    ) {
        if name == WAKE_ATTRIBUTE {
            reply.fail(Errno::NODATA);
            return self.runner.readers().after_request();
        }
        let ino = self.root.resolve(ino);
        let name = name.as_bytes().to_vec();
        self.run(Op::Getxattr, ino.0, request, reply, |fs| async move {
            Ok(Xattr(fs.getxattr(Ino(ino.0), &name).await?, size))
        });
    }

    fn listxattr(&self, request: &Request, ino: INodeNo, size: u32, reply: ReplyXattr) {
        let ino = self.root.resolve(ino);
        self.run(Op::Listxattr, ino.0, request, reply, |fs| async move {
            let names = fs.listxattr(Ino(ino.0)).await?;
            let list = names.into_iter().flat_map(|name| name.into_iter().chain([0]));
            Ok(Xattr(list.collect(), size))
        });
    }

    fn setxattr(
        &self, request: &Request, ino: INodeNo, name: &OsStr, value: &[u8],
        flags: fuser::XattrFlags, _position: u32, _kill_sgid: bool, reply: ReplyEmpty,
    ) {
        let ino = self.root.resolve(ino);
        let Some(mode) = xattr_mode_in(flags.bits()) else { return reply.fail(Errno::INVAL) };
        let (name, value, process) = (name.as_bytes().to_vec(), value.to_vec(), process(request));
        self.run(Op::Setxattr, ino.0, request, reply, |fs| async move {
            fs.setxattr(Ino(ino.0), &name, &value, mode, process).await
        });
    }

    fn removexattr(&self, request: &Request, ino: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let ino = self.root.resolve(ino);
        let name = name.as_bytes().to_vec();
        self.run(Op::Removexattr, ino.0, request, reply, |fs| async move {
            fs.removexattr(Ino(ino.0), &name).await
        });
    }

    fn lseek(
        &self, request: &Request, ino: INodeNo, handle: FileHandle, offset: u64,
        whence: fuser::Whence, reply: fuser::ReplyLseek,
    ) {
        self.run(Op::Lseek, ino.0, request, reply, |fs| async move {
            fs.check_handle(Ino(ino.0), handle.0)?;
            fs.seek(Ino(ino.0), offset, whence_in(whence)).await.map(Offset)
        });
    }

    // The kernel remembers the ENOSYS and checks permissions itself from then on.
    fn access(&self, _: &Request, _: INodeNo, _: fuser::AccessFlags, reply: ReplyEmpty) {
        reply.fail(Errno::NOSYS);
    }

    fn fallocate(
        &self, request: &Request, ino: INodeNo, handle: FileHandle, offset: u64, length: u64,
        mode: fuser::FallocateFlags, reply: ReplyEmpty,
    ) {
        let Some(operation) = allocate_in(mode.bits()) else { return reply.fail(Errno::OPNOTSUPP) };
        let process = process(request);
        self.run(Op::Fallocate, ino.0, request, reply, |fs| async move {
            fs.check_handle(Ino(ino.0), handle.0)?;
            fs.allocate(Ino(ino.0), offset, length, operation, process).await
        });
    }

    fn copy_file_range(
        &self, request: &Request, source: INodeNo, source_handle: FileHandle, source_offset: u64,
        target: INodeNo, target_handle: FileHandle, target_offset: u64, length: u64,
        _: fuser::CopyFileRangeFlags, reply: fuser::ReplyCopyFileRange,
    ) {
        let copy = CopyRange {
            source: (Ino(source.0), source_handle.0),
            source_offset,
            target: (Ino(target.0), target_handle.0),
            target_offset,
            length: length.min(MAX_COPY_BYTES.into()) as u32,
            process: process(request),
        };
        self.run(Op::CopyRange, target.0, request, reply, |fs| async move {
            fs.copy_range(copy).await.map(Copied)
        });
    }

    fn ioctl(
        &self, request: &Request, ino: INodeNo, _: FileHandle, _: fuser::IoctlFlags, command: u32,
        input: &[u8], _output_size: u32, reply: fuser::ReplyIoctl,
    ) {
        let ino = self.root.resolve(ino);
        let command = Command::decode(command, input);
        self.run(Op::Ioctl, ino.0, request, reply, |fs| async move {
            command?.run(&*fs, Ino(ino.0)).await.map(IoctlOutput)
        });
    }
}
