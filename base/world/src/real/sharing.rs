//! Counts the members of a group that store data on the same local file system.
//!
//! Each member holds a one-byte read lock (`F_OFD_SETLK`) on the root directory of the file
//! system, at an offset made of its group and member numbers. The locks need no write access,
//! work within one process and between processes, and disappear when a member dies.

use std::{
    fs, io,
    ops::Range,
    os::{fd::AsRawFd as _, unix::fs::MetadataExt as _},
    path::Path,
};

use crate::disk::Sharers;

/// Lock offsets of one group.
const GROUP_SPAN: i64 = 1 << 32;

pub(super) struct Membership {
    root: fs::File,
    offsets: Range<i64>,
}

impl Membership {
    pub(super) fn join(path: &Path, group: u32, member: u32) -> io::Result<Self> {
        let path = path.canonicalize()?;
        let device = fs::metadata(&path)?.dev();
        let on_device = |dir: &&Path| fs::metadata(dir).is_ok_and(|found| found.dev() == device);
        let readable = path.ancestors().take_while(on_device).flat_map(fs::File::open);
        let root = readable.last().ok_or(io::ErrorKind::PermissionDenied)?;
        // 30 bits of the group keep every offset positive.
        let start = i64::from(group >> 2) * GROUP_SPAN;
        let own = start + i64::from(member);
        lock_call(&root, libc::F_OFD_SETLK, libc::F_RDLCK, own..own + 1)?;
        Ok(Self { root, offsets: start..start + GROUP_SPAN })
    }
}

impl Sharers for Membership {
    fn count(&self) -> u64 {
        // A query skips the caller's own lock, and reports any one of the other locks in a range.
        let (mut members, mut ranges) = (1, vec![self.offsets.clone()]);
        while let Some(range) = ranges.pop() {
            if !range.is_empty()
                && let Ok(found) =
                    lock_call(&self.root, libc::F_OFD_GETLK, libc::F_WRLCK, range.clone())
                && i32::from(found.l_type) != libc::F_UNLCK
                && found.l_len == 1
            {
                members += 1;
                ranges.extend([range.start..found.l_start, found.l_start + 1..range.end]);
            }
        }
        members
    }
}

#[expect(unsafe_code, reason = "rustix has no open file description locks")]
fn lock_call(file: &fs::File, call: i32, kind: i32, range: Range<i64>) -> io::Result<libc::flock> {
    // SAFETY: `flock` holds only integers, for which zero is valid.
    let mut lock: libc::flock = unsafe { std::mem::zeroed() };
    lock.l_type = kind as libc::c_short;
    lock.l_whence = libc::SEEK_SET as libc::c_short;
    (lock.l_start, lock.l_len) = (range.start, range.end - range.start);
    // SAFETY: the descriptor is open, and `lock` outlives the call.
    let result = unsafe { libc::fcntl(file.as_raw_fd(), call, &raw mut lock) };
    if result == -1 { Err(io::Error::last_os_error()) } else { Ok(lock) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn live_group_members_are_counted() {
        let dirs = [(); 3].map(|()| tempfile::tempdir().unwrap());
        let group = std::process::id() << 3;
        let join =
            |dir: usize, group, member| Membership::join(dirs[dir].path(), group, member).unwrap();
        let first = join(0, group, 7);
        let other_group = join(0, group + 4, 8);
        assert_eq!(first.count(), 1);
        let (second, third) = (join(1, group, u32::MAX), join(2, group, 0));
        assert_eq!([&first, &second, &third, &other_group].map(Sharers::count), [3, 3, 3, 1]);
        drop(second);
        // A child that another test has just forked keeps the lock until its exec.
        assert!((0..1_000_000).any(|_| first.count() == 2));
    }
}
