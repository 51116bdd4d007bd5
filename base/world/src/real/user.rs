//! Other users of this machine: their IDs, programs that run as them, and their files.

use std::{
    ffi::{CStr, CString},
    fs, io,
    mem::MaybeUninit,
    os::{
        fd::{AsRawFd as _, BorrowedFd},
        unix::{
            fs::{MetadataExt as _, OpenOptionsExt as _},
            process::CommandExt as _,
        },
    },
    path::Path,
    process::Command,
};

use rustix::{
    fs::{Gid, Uid, fchown},
    process::setsid,
    stdio,
    thread::{self, CapabilitySet, CapabilitySets},
};

use crate::process::UserIds;

/// Buffer size for the strings of one entry of the user database.
const PASSWD_BYTES: usize = 16 << 10;
/// The same for a group, whose entry lists its members.
const GROUP_BYTES: usize = 256 << 10;
/// The kernel's limit on the supplementary groups of a process.
const MAX_GROUPS: usize = 65_536;
/// The variables that a program of another user inherits, besides `LC_*`. The rest may hold
/// secrets, or paths that the user cannot open.
const INHERITED_VARIABLES: [&str; 5] = ["PATH", "LANG", "LANGUAGE", "TZ", "JAVA_HOME"];

/// Looks up a user by name in the system's user database. `None` if there is no such user.
///
/// # Errors
/// If the database cannot be read.
#[expect(unsafe_code, reason = "only the C library consults all sources in nsswitch.conf")]
pub fn find_user(name: &str) -> io::Result<Option<UserIds>> {
    let Ok(name) = CString::new(name) else { return Ok(None) };
    let mut entry = MaybeUninit::<libc::passwd>::uninit();
    let mut strings = vec![0; PASSWD_BYTES];
    let mut found = std::ptr::null_mut();
    // SAFETY: all pointers are valid during the call, and `strings` has the given length.
    let code = unsafe {
        libc::getpwnam_r(
            name.as_ptr(),
            entry.as_mut_ptr(),
            strings.as_mut_ptr(),
            strings.len(),
            &raw mut found,
        )
    };
    if code != 0 {
        return Err(io::Error::from_raw_os_error(code));
    }
    // SAFETY: `found` is null, or points to `entry`, which the call has initialized.
    Ok(unsafe { found.as_ref() }.map(|entry| UserIds { uid: entry.pw_uid, gid: entry.pw_gid }))
}

/// The name of the user `uid`, if the system's user database has one.
#[must_use]
pub fn user_name(uid: u32) -> Option<String> {
    name_of(uid, libc::getpwuid_r, |entry| entry.pw_name)
}

/// The name of the group `gid`, if the system's group database has one.
#[must_use]
pub fn group_name(gid: u32) -> Option<String> {
    name_of(gid, libc::getgrgid_r, |entry| entry.gr_name)
}

#[expect(unsafe_code, reason = "only the C library consults all sources in nsswitch.conf")]
fn name_of<T>(
    id: u32,
    look_up: unsafe extern "C" fn(
        u32,
        *mut T,
        *mut libc::c_char,
        usize,
        *mut *mut T,
    ) -> libc::c_int,
    name: fn(&T) -> *mut libc::c_char,
) -> Option<String> {
    let (mut entry, mut found) = (MaybeUninit::uninit(), std::ptr::null_mut());
    let mut strings = vec![0; GROUP_BYTES];
    // SAFETY: all pointers are valid during the call, and `strings` has the given length. `found` is
    // then null, or points to the initialized `entry`, whose name is a C string in `strings`.
    unsafe {
        look_up(id, entry.as_mut_ptr(), strings.as_mut_ptr(), strings.len(), &raw mut found);
        Some(CStr::from_ptr(name(found.as_ref()?)).to_string_lossy().into_owned())
    }
}

/// The supplementary groups that the process at the other end of a Unix socket had when it connected.
///
/// # Errors
/// If `socket` is not a connected Unix socket.
#[expect(unsafe_code, reason = "rustix has no SO_PEERGROUPS")]
pub fn peer_groups(socket: BorrowedFd<'_>) -> io::Result<Vec<u32>> {
    let mut groups = vec![0_u32; MAX_GROUPS];
    let mut length = size_of_val(groups.as_slice()) as libc::socklen_t;
    // SAFETY: the kernel writes at most `length` bytes, which `groups` has.
    let result = unsafe {
        libc::getsockopt(
            socket.as_raw_fd(),
            libc::SOL_SOCKET,
            libc::SO_PEERGROUPS,
            groups.as_mut_ptr().cast(),
            &raw mut length,
        )
    };
    if result != 0 {
        return Err(io::Error::last_os_error());
    }
    groups.truncate(length as usize / size_of::<u32>());
    Ok(groups)
}

/// Makes `command` run as `user`; see [`crate::Spawn::user`].
#[expect(unsafe_code, reason = "credentials must change between fork and exec")]
pub(super) fn run_as(command: &mut Command, user: UserIds, groups: &[u32]) -> io::Result<()> {
    // The kernel reads this ID as "leave unchanged".
    if user.uid == u32::MAX || user.gid == u32::MAX || groups.contains(&u32::MAX) {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    let is_inherited = |name: &str| INHERITED_VARIABLES.contains(&name) || name.starts_with("LC_");
    let inherited = std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_inherited));
    command.env_clear().envs(inherited);
    let (uid, gid) = (Uid::from_raw(user.uid), Gid::from_raw(user.gid));
    let groups: Vec<Gid> = groups.iter().copied().map(Gid::from_raw).collect();
    let drop_privileges = move || {
        // A new session has no controlling terminal into which the program could inject input.
        setsid()?;
        // Opening `/dev/stderr` checks the owner of the pipe.
        for pipe in [stdio::stdin(), stdio::stdout(), stdio::stderr()] {
            fchown(pipe, Some(uid), Some(gid))?;
        }
        // This covers descriptors that this process inherited. Kernels before 5.11 lack the call.
        // SAFETY: the call takes only integers and closes nothing before exec.
        unsafe { libc::syscall(libc::SYS_close_range, 3, u32::MAX, libc::CLOSE_RANGE_CLOEXEC) };
        thread::set_thread_groups(&groups)?;
        thread::set_thread_res_gid(gid, gid, gid)?;
        thread::set_thread_res_uid(uid, uid, uid)?;
        // A change between two users other than root would keep the ambient capabilities.
        let none = CapabilitySet::empty();
        let sets = CapabilitySets { effective: none, permitted: none, inheritable: none };
        thread::set_capabilities(None, sets)?;
        Ok(thread::set_no_new_privs(true)?)
    };
    // SAFETY: the closure only makes system calls. It neither allocates nor takes a lock.
    unsafe { command.pre_exec(drop_privileges) };
    Ok(())
}

/// See [`crate::Disk::change_owner`]. A directory changes after its contents, so the new owner
/// cannot redirect the traversal.
pub(super) fn change_owner(path: &Path, user: UserIds) -> io::Result<()> {
    if fs::symlink_metadata(path)?.is_dir() {
        fs::read_dir(path)?.try_for_each(|entry| change_owner(&entry?.path(), user))?;
    }
    std::os::unix::fs::lchown(path, Some(user.uid), Some(user.gid))
}

/// See [`crate::Disk::open_owned`].
pub(super) fn open_owned(path: &Path, uid: u32) -> io::Result<fs::File> {
    let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK | libc::O_NOCTTY;
    let file = fs::OpenOptions::new().read(true).custom_flags(flags).open(path)?;
    let metadata = file.metadata()?;
    if metadata.is_file() && metadata.uid() == uid {
        return Ok(file);
    }
    let reason = format!("not a regular file of user {uid}");
    Err(io::Error::new(io::ErrorKind::PermissionDenied, reason))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_are_found_by_name() {
        assert_eq!(find_user("root").unwrap(), Some(UserIds { uid: 0, gid: 0 }));
        assert_eq!(find_user("no such user").unwrap(), None);
        assert_eq!(
            [user_name(0), group_name(0)],
            [Some("root".to_owned()), Some("root".to_owned())]
        );
        assert_eq!(user_name(u32::MAX - 7), None);
    }

    #[test]
    fn only_regular_files_of_the_user_are_opened() {
        let dir = tempfile::tempdir().unwrap();
        let (file, link) = (dir.path().join("file"), dir.path().join("link"));
        fs::write(&file, "").unwrap();
        std::os::unix::fs::symlink(&file, &link).unwrap();
        let uid = fs::metadata(&file).unwrap().uid();
        assert!(open_owned(&file, uid).is_ok());
        assert!(open_owned(&file, uid + 1).is_err());
        assert!(open_owned(&link, uid).is_err() && open_owned(dir.path(), uid).is_err());
    }
}
