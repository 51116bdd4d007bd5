//! Conversions between the types of `fuse` and `fs`. `*_in` converts from the kernel, and `*_out`
//! to the kernel.

use fs::{ByteRange, LockOutcome, LockOwner, LockRequest, Mode};
use fuse::{Errno, FileLock, Ino, LockKind};

pub(crate) fn ino_in(ino: Ino) -> fs::InodeNo {
    fs::InodeNo(ino.0)
}

pub(crate) fn ino_out(ino: fs::InodeNo) -> Ino {
    Ino(ino.0)
}

#[expect(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
pub(crate) fn error_out(error: fs::Error) -> Errno {
    let number = error.errno();
    // The cause of `Closed`, an unmount or an earlier loss, is in the log already.
    if number == Errno::IO.raw_os_error() && error != fs::Error::Closed {
        // The caller only sees EIO, so log the cause for the operator.
        tracing::warn!(%error, "file system operation failed with EIO");
    } else if error == fs::Error::SilentHolder {
        tracing::warn!(%error, "a read below .snapshots failed with EBUSY");
    }
    Errno::from_raw_os_error(number)
}

/// The kernel's end offset for a lock that extends to the end of the file, however large it grows.
pub(crate) const LAST_BYTE: u64 = ByteRange::RECORDS.last();

/// Converts a record lock for the lock service, which identifies the file by its inode number.
pub(crate) fn lock_request_in(ino: Ino, lock: &FileLock) -> Result<LockRequest, Errno> {
    let stretch = ByteRange::new(lock.first, lock.last.min(LAST_BYTE)).ok_or(Errno::INVAL)?;
    let mode = match lock.kind {
        LockKind::Read => Some(Mode::Shared),
        LockKind::Write => Some(Mode::Exclusive),
        LockKind::Unlock => None,
    };
    let (by, process) = (LockOwner(lock.owner), lock.process);
    Ok(LockRequest { file: ino.0, by, process, stretch, mode })
}

pub(crate) fn lock_kind_out(mode: Mode) -> LockKind {
    match mode {
        Mode::Shared => LockKind::Read,
        Mode::Exclusive => LockKind::Write,
    }
}

/// The result that the process sees for a lock request.
pub(crate) fn lock_outcome_out(outcome: LockOutcome) -> Result<(), Errno> {
    match outcome {
        LockOutcome::Done => Ok(()),
        LockOutcome::Busy(_) => Err(Errno::AGAIN),
        LockOutcome::Deadlock => Err(Errno::DEADLK),
        LockOutcome::Cancelled => Err(Errno::INTR),
        LockOutcome::Full => Err(Errno::NOLCK),
    }
}

pub(crate) fn kind_out(kind: fs::Kind) -> fuse::Kind {
    match kind {
        fs::Kind::File => fuse::Kind::File,
        fs::Kind::Directory => fuse::Kind::Directory,
        fs::Kind::Symlink => fuse::Kind::Symlink,
        fs::Kind::Fifo => fuse::Kind::Pipe,
        fs::Kind::Socket => fuse::Kind::Socket,
        fs::Kind::CharDevice => fuse::Kind::CharDevice,
        fs::Kind::BlockDevice => fuse::Kind::BlockDevice,
    }
}

pub(crate) fn kind_in(kind: fuse::Kind) -> fs::Kind {
    match kind {
        fuse::Kind::File => fs::Kind::File,
        fuse::Kind::Directory => fs::Kind::Directory,
        fuse::Kind::Symlink => fs::Kind::Symlink,
        fuse::Kind::Pipe => fs::Kind::Fifo,
        fuse::Kind::Socket => fs::Kind::Socket,
        fuse::Kind::CharDevice => fs::Kind::CharDevice,
        fuse::Kind::BlockDevice => fs::Kind::BlockDevice,
    }
}

pub(crate) fn attributes_out(attributes: &fs::Attributes) -> fuse::Attributes {
    fuse::Attributes {
        ino: ino_out(attributes.ino),
        generation: attributes.generation,
        kind: kind_out(attributes.kind),
        mode: (attributes.mode & 0o7777) as u16,
        links: attributes.nlink,
        uid: attributes.uid,
        gid: attributes.gid,
        rdev: attributes.rdev,
        size: attributes.size,
        blocks: attributes.blocks,
        atime: attributes.atime,
        mtime: attributes.mtime,
        ctime: attributes.ctime,
    }
}

fn time_in(time: fuse::SetTime) -> fs::SetTime {
    match time {
        fuse::SetTime::Now => fs::SetTime::Now,
        fuse::SetTime::At(wall) => fs::SetTime::At(wall),
    }
}

pub(crate) fn set_in(set: fuse::SetAttributes, clear_set_id: bool) -> fs::SetAttributes {
    fs::SetAttributes {
        strip: clear_set_id,
        mode: set.mode.map(u32::from),
        uid: set.uid,
        gid: set.gid,
        size: set.size,
        atime: set.atime.map(time_in),
        mtime: set.mtime.map(time_in),
    }
}

pub(crate) fn caller_in(caller: fuse::Caller) -> fs::Caller {
    fs::Caller { uid: caller.uid, gid: caller.gid, umask: 0 }
}

/// The credentials and umask of an inode's creator.
pub(crate) fn creator_in(new: &fuse::NewNode) -> fs::Caller {
    fs::Caller { umask: u32::from(new.umask), ..caller_in(new.caller) }
}

pub(crate) fn rename_mode_in(flags: fuse::RenameFlags) -> Result<fs::RenameMode, Errno> {
    match (flags.exchange, flags.no_replace) {
        (true, true) => Err(Errno::INVAL),
        (true, false) => Ok(fs::RenameMode::Exchange),
        (false, true) => Ok(fs::RenameMode::NoReplace),
        (false, false) => Ok(fs::RenameMode::Replace),
    }
}

pub(crate) fn xattr_mode_in(mode: fuse::XattrMode) -> fs::XattrMode {
    match mode {
        fuse::XattrMode::Set => fs::XattrMode::Set,
        fuse::XattrMode::Create => fs::XattrMode::Create,
        fuse::XattrMode::Replace => fs::XattrMode::Replace,
    }
}

pub(crate) fn allocate_in(mode: fuse::Allocate) -> fs::Allocate {
    match mode {
        fuse::Allocate::Reserve { keep_size } => fs::Allocate::Reserve { keep_size },
        fuse::Allocate::Punch => fs::Allocate::Punch,
        fuse::Allocate::Zero { keep_size } => fs::Allocate::Zero { keep_size },
    }
}
