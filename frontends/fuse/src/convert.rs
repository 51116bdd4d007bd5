//! Conversions between fuser's types and this crate's. `*_in` converts from the kernel, and `*_out`
//! to the kernel.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use fuser::{
    FileAttr, FileType, FopenFlags, INodeNo, LockOwner, LockType, Mode, Owner, Request, TimeOrNow,
    WriteFlags,
};
use rustix::io::Errno;
use world::Wall;

use crate::types::{
    Allocate, Attributes, Caller, FileLock, Ino, Kind, LockKind, NewNode, OpenFlags, Opened,
    SetTime, Whence, WriteOptions, XattrMode,
};

pub(crate) fn errno(error: Errno) -> fuser::Errno {
    fuser::Errno::from_i32(error.raw_os_error())
}

pub(crate) fn kind_out(kind: Kind) -> FileType {
    match kind {
        Kind::File => FileType::RegularFile,
        Kind::Directory => FileType::Directory,
        Kind::Symlink => FileType::Symlink,
        Kind::Pipe => FileType::NamedPipe,
        Kind::Socket => FileType::Socket,
        Kind::CharDevice => FileType::CharDevice,
        Kind::BlockDevice => FileType::BlockDevice,
    }
}

pub(crate) const fn kind_in(kind: FileType) -> Kind {
    match kind {
        FileType::RegularFile => Kind::File,
        FileType::Directory => Kind::Directory,
        FileType::Symlink => Kind::Symlink,
        FileType::NamedPipe => Kind::Pipe,
        FileType::Socket => Kind::Socket,
        FileType::CharDevice => Kind::CharDevice,
        FileType::BlockDevice => Kind::BlockDevice,
    }
}

pub(crate) fn time_out(wall: Wall) -> SystemTime {
    let nanos = Duration::from_nanos(u64::from(wall.nanos));
    let whole = Duration::from_secs(wall.seconds.unsigned_abs());
    let base = if wall.seconds >= 0 {
        UNIX_EPOCH.checked_add(whole)
    } else {
        UNIX_EPOCH.checked_sub(whole)
    };
    base.and_then(|base| base.checked_add(nanos)).unwrap_or(UNIX_EPOCH)
}

pub(crate) fn time_in(time: TimeOrNow) -> SetTime {
    let time = match time {
        TimeOrNow::Now => return SetTime::Now,
        TimeOrNow::SpecificTime(time) => time,
    };
    SetTime::At(match time.duration_since(UNIX_EPOCH) {
        Ok(after) => Wall {
            seconds: i64::try_from(after.as_secs()).unwrap_or(i64::MAX),
            nanos: after.subsec_nanos(),
        },
        Err(before) => {
            let before = before.duration();
            let seconds = 0_i64.saturating_sub_unsigned(before.as_secs());
            match before.subsec_nanos() {
                0 => Wall { seconds, nanos: 0 },
                nanos => Wall { seconds: seconds.saturating_sub(1), nanos: 1_000_000_000 - nanos },
            }
        }
    })
}

pub(crate) fn attributes_out(from: &Attributes) -> FileAttr {
    FileAttr {
        ino: INodeNo(from.ino.0),
        size: from.size,
        blocks: from.blocks,
        atime: time_out(from.atime),
        mtime: time_out(from.mtime),
        ctime: time_out(from.ctime),
        crtime: UNIX_EPOCH,
        kind: kind_out(from.kind),
        perm: from.mode,
        nlink: from.links,
        uid: from.uid,
        gid: from.gid,
        rdev: from.rdev,
        // `cp` and similar tools use this as their buffer size.
        blksize: 128 << 10,
        flags: 0,
    }
}

pub(crate) fn flags_in(flags: i32) -> OpenFlags {
    const FMODE_EXEC: i32 = 0x20;
    let access = flags & libc::O_ACCMODE;
    OpenFlags {
        read: access != libc::O_WRONLY,
        write: access != libc::O_RDONLY,
        append: flags & libc::O_APPEND != 0,
        direct: flags & libc::O_DIRECT != 0,
        exclusive: flags & libc::O_EXCL != 0,
        truncate: flags & libc::O_TRUNC != 0,
        execute: flags & FMODE_EXEC != 0,
    }
}

pub(crate) fn opened_out(opened: Opened) -> FopenFlags {
    let mut flags = FopenFlags::empty();
    flags.set(FopenFlags::FOPEN_KEEP_CACHE, opened.keep_cache);
    flags.set(FopenFlags::FOPEN_DIRECT_IO, opened.direct);
    flags.set(FopenFlags::FOPEN_NOFLUSH, opened.skip_flush);
    flags
}

pub(crate) fn caller(request: &Request) -> Caller {
    // With `FUSE_ALLOW_IDMAP` the kernel omits the ids, on every mount of the file system.
    Caller { uid: request.uid().unwrap_or(u32::MAX), gid: request.gid().unwrap_or(u32::MAX) }
}

/// The owner of a new inode, after any ID mapping.
pub(crate) const fn owner_in(owner: Owner) -> Caller {
    Caller { uid: owner.uid, gid: owner.gid }
}

pub(crate) fn new_node(owner: Owner, kind: Kind, mode: Mode, umask: Mode, rdev: u32) -> NewNode {
    NewNode { kind, mode: mode.bits(), umask: umask.bits() & 0o777, rdev, caller: owner_in(owner) }
}

/// The mode of fallocate(2); `None` if unsupported (collapsing and inserting ranges).
pub(crate) fn allocate_in(mode: i32) -> Option<Allocate> {
    let keep_size = mode & libc::FALLOC_FL_KEEP_SIZE != 0;
    match mode & !libc::FALLOC_FL_KEEP_SIZE {
        0 => Some(Allocate::Reserve { keep_size }),
        libc::FALLOC_FL_PUNCH_HOLE if keep_size => Some(Allocate::Punch),
        libc::FALLOC_FL_ZERO_RANGE => Some(Allocate::Zero { keep_size }),
        _ => None,
    }
}

pub(crate) const fn whence_in(whence: fuser::Whence) -> Whence {
    match whence {
        fuser::Whence::Data => Whence::Data,
        fuser::Whence::Hole => Whence::Hole,
    }
}

pub(crate) fn xattr_mode_in(flags: i32) -> Option<XattrMode> {
    match flags {
        0 => Some(XattrMode::Set),
        libc::XATTR_CREATE => Some(XattrMode::Create),
        libc::XATTR_REPLACE => Some(XattrMode::Replace),
        _ => None,
    }
}

pub(crate) const fn lock_in(
    owner: LockOwner,
    process: u32,
    (first, last): (u64, u64),
    kind: LockType,
) -> FileLock {
    let kind = match kind {
        LockType::Read => LockKind::Read,
        LockType::Write => LockKind::Write,
        LockType::Unlock => LockKind::Unlock,
    };
    FileLock { owner: owner.0, process, first, last, kind }
}

pub(crate) const fn lock_type_out(kind: LockKind) -> LockType {
    match kind {
        LockKind::Read => LockType::Read,
        LockKind::Write => LockType::Write,
        LockKind::Unlock => LockType::Unlock,
    }
}

/// The number of `kind` in a request of the kernel.
pub(crate) fn lock_kind_out(kind: LockKind) -> i32 {
    match kind {
        LockKind::Read => libc::F_RDLCK,
        LockKind::Write => libc::F_WRLCK,
        LockKind::Unlock => libc::F_UNLCK,
    }
}

/// The options of a write, from its flags and the flags of the open file.
pub(crate) fn write_options_in(write: WriteFlags, open: i32) -> WriteOptions {
    let mapped = write.contains(WriteFlags::FUSE_WRITE_CACHE);
    WriteOptions {
        // Write-back of a mapping always goes to its own offset.
        append: open & libc::O_APPEND != 0 && !mapped,
        // O_SYNC includes the O_DSYNC bit.
        sync: open & libc::O_DSYNC != 0,
        strip: write.contains(WriteFlags::FUSE_WRITE_KILL_SUIDGID),
        mapped,
    }
}

/// The attributes of a negative entry.
pub(crate) fn negative_attributes() -> FileAttr {
    let zero = Wall { seconds: 0, nanos: 0 };
    attributes_out(&Attributes {
        ino: Ino(0),
        generation: 0,
        kind: Kind::File,
        mode: 0,
        links: 0,
        uid: 0,
        gid: 0,
        rdev: 0,
        size: 0,
        blocks: 0,
        atime: zero,
        mtime: zero,
        ctime: zero,
    })
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use fuser::TimeOrNow;
    use world::Wall;

    use super::{allocate_in, flags_in, time_in, time_out};
    use crate::types::{Allocate, OpenFlags, SetTime};

    #[test]
    fn times_before_1970_round_trip() {
        for wall in [
            Wall { seconds: -2, nanos: 250_000_000 },
            Wall { seconds: -1, nanos: 0 },
            Wall { seconds: 0, nanos: 1 },
            Wall { seconds: 1_700_000_000, nanos: 999_999_999 },
        ] {
            assert_eq!(time_in(TimeOrNow::SpecificTime(time_out(wall))), SetTime::At(wall));
        }
        assert_eq!(time_out(Wall { seconds: 5, nanos: 0 }), UNIX_EPOCH + Duration::from_secs(5));
    }

    #[test]
    fn punch_hole_requires_keep_size() {
        assert_eq!(allocate_in(0), Some(Allocate::Reserve { keep_size: false }));
        assert_eq!(allocate_in(3), Some(Allocate::Punch));
        assert_eq!(allocate_in(2), None);
        assert_eq!(allocate_in(17), Some(Allocate::Zero { keep_size: true }));
        assert_eq!(allocate_in(8), None);
    }

    #[test]
    fn decodes_open_flags() {
        let read = OpenFlags { read: true, ..OpenFlags::default() };
        assert_eq!(flags_in(0), read);
        assert_eq!(flags_in(1), OpenFlags { read: false, write: true, ..read });
        assert_eq!(flags_in(2 | libc::O_DIRECT), OpenFlags { write: true, direct: true, ..read });
        assert_eq!(flags_in(libc::O_APPEND), OpenFlags { append: true, ..read });
        assert_eq!(flags_in(libc::O_CREAT | libc::O_EXCL), OpenFlags { exclusive: true, ..read });
    }
}
