//! Facts about a calling thread that FUSE requests do not carry, read from `/proc`.
//!
//! The thread is blocked in its request, so its id cannot be reused meanwhile. A thread outside the
//! daemon's PID namespace cannot be inspected; each method states its fallback. The fallbacks use the
//! request's user and group. If the mount allows ID mapping, requests have none, and such a caller is
//! treated as [`Process::UNKNOWN`].

use std::{
    fs::{read_link, read_to_string},
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering},
};

use crate::types::Caller;

/// The bit of `CAP_FSETID` in a capability set.
const CAP_FSETID: u64 = 1 << 4;

/// Signals whose default action does not terminate the process.
const NOT_FATAL: [i32; 8] = [
    libc::SIGCHLD,
    libc::SIGCONT,
    libc::SIGURG,
    libc::SIGWINCH,
    libc::SIGSTOP,
    libc::SIGTSTP,
    libc::SIGTTIN,
    libc::SIGTTOU,
];

/// Set if this process serves a mount that was made in another PID namespace. The kernel goes on
/// sending the thread ids of that one, which name unrelated threads here.
static HAS_FOREIGN_IDS: AtomicBool = AtomicBool::new(false);

/// Identifies the PID namespace of this process.
pub(crate) fn pid_namespace() -> String {
    read_link("/proc/self/ns/pid").unwrap_or_default().to_string_lossy().into_owned()
}

/// Treats all callers as outside this process's PID namespace from now on.
pub(crate) fn ignore_thread_ids() {
    HAS_FOREIGN_IDS.store(true, Ordering::Relaxed);
}

/// Whether requests name their callers as this process does.
pub(crate) fn has_own_thread_ids() -> bool {
    !HAS_FOREIGN_IDS.load(Ordering::Relaxed)
}

/// The thread that made a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Process {
    caller: Caller,
    /// 0 if the thread has no id in the daemon's PID namespace.
    thread: u32,
}

impl From<Caller> for Process {
    fn from(caller: Caller) -> Self {
        Self::new(caller, 0)
    }
}

impl Process {
    /// An unprivileged caller that belongs to no group.
    pub const UNKNOWN: Self = Self::new(Caller { uid: u32::MAX, gid: u32::MAX }, 0);

    pub(crate) const fn new(caller: Caller, thread: u32) -> Self {
        Self { caller, thread }
    }

    /// The caller of a request that names `thread`.
    pub(crate) fn of_request(caller: Caller, thread: u32) -> Self {
        Self::new(caller, if has_own_thread_ids() { thread } else { 0 })
    }

    pub(crate) const fn thread(self) -> u32 {
        self.thread
    }

    /// The user and group of the request. Both are `u32::MAX` if it has none.
    #[must_use]
    pub const fn caller(self) -> Caller {
        self.caller
    }

    /// Whether the caller has `CAP_FSETID` in the daemon's user namespace, and so may change a file
    /// without clearing its setuid and setgid bits. Fallback: whether the caller is root.
    #[must_use]
    pub fn can_keep_set_id(self) -> bool {
        let Some(status) = self.credentials() else { return self.caller.uid == 0 };
        mask(&status, "CapEff:") & CAP_FSETID != 0 && self.foreign_gid_map().is_none()
    }

    /// The caller's primary and supplementary groups. Fallback: the primary group.
    #[must_use]
    pub fn groups(self) -> Vec<u32> {
        let Some(status) = self.credentials() else { return vec![self.caller.gid] };
        groups(&status).filter_map(|gid| u32::try_from(gid).ok()).collect()
    }

    /// Whether the caller is a member of `gid` or has `CAP_FSETID` over that group, and so may keep
    /// the setgid bit of a file of that group. Fallback: root, or the primary group.
    #[must_use]
    pub fn in_group_or_capable(self, gid: u32) -> bool {
        if self.caller.gid == gid {
            return true;
        }
        let Some(status) = self.credentials() else { return self.caller.uid == 0 };
        groups(&status).any(|group| group == u64::from(gid))
            || (mask(&status, "CapEff:") & CAP_FSETID != 0
                && self.foreign_gid_map().is_none_or(|map| is_mapped(&map, gid)))
    }

    /// Whether the thread is in `fcntl(F_OFD_SETLKW)`. Fallback: no.
    #[must_use]
    pub fn waits_for_ofd_lock(self) -> bool {
        // The line holds the system call's number, then its arguments in hexadecimal.
        let command = format!("{:#x}", libc::F_OFD_SETLKW);
        self.read("syscall").is_some_and(|line| line.split(' ').nth(2) == Some(&command))
    }

    /// Whether the thread belongs to the daemon. Fallback: no.
    #[must_use]
    pub fn is_daemon(self) -> bool {
        Path::new(&format!("/proc/self/task/{}", self.thread)).exists()
    }

    /// Whether a signal is terminating the thread. Fallback: no.
    ///
    /// Only `status` may be read here: `stat` blocks while the thread closes files during `execve`.
    pub(crate) fn is_dying(self) -> bool {
        self.read("status").is_some_and(|status| has_fatal_signal(&status))
    }

    /// The thread's status, unless the request carries other ids, as from overlayfs or nfsd.
    fn credentials(self) -> Option<String> {
        let status = self.read("status")?;
        if self.caller == Self::UNKNOWN.caller {
            // A kernel thread, such as nfsd, acts for users that its status does not show.
            return (field(&status, "Kthread:") == "0").then_some(status);
        }
        let is_fs_id = |name, id: u32| fs_id(&status, name) == Some(u64::from(id));
        (is_fs_id("Uid:", self.caller.uid) && is_fs_id("Gid:", self.caller.gid)).then_some(status)
    }

    /// The group map of the thread's user namespace, if it differs from the daemon's.
    fn foreign_gid_map(self) -> Option<String> {
        let map = self.read("gid_map").unwrap_or_default();
        (map != read_to_string("/proc/self/gid_map").unwrap_or_default()).then_some(map)
    }

    /// The path of `file` in the thread's directory in `/proc`.
    pub(crate) fn path(self, file: &str) -> Option<PathBuf> {
        // A `/proc` of another PID namespace would describe an unrelated process.
        let is_ours = || {
            read_link("/proc/self")
                .is_ok_and(|link| link.as_os_str() == std::process::id().to_string().as_str())
        };
        (self.thread != 0 && is_ours()).then(|| format!("/proc/{}/{file}", self.thread).into())
    }

    /// The parent process. `None` if it is outside the daemon's PID namespace.
    pub(crate) fn parent(self) -> Option<Self> {
        let parent = field(&self.read("status")?, "PPid:").parse().ok()?;
        (parent != 0).then_some(Self::new(Self::UNKNOWN.caller, parent))
    }

    pub(crate) fn read(self, file: &str) -> Option<String> {
        // The name of a thread, which `status` includes, need not be UTF-8.
        #[expect(clippy::disallowed_methods, reason = "procfs is a kernel interface, not a disk")]
        let bytes = std::fs::read(self.path(file)?).ok()?;
        Some(String::from_utf8_lossy(&bytes).into_owned())
    }
}

fn field<'a>(status: &'a str, name: &str) -> &'a str {
    status.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default().trim()
}

fn mask(status: &str, name: &str) -> u64 {
    u64::from_str_radix(field(status, name), 16).unwrap_or_default()
}

fn numbers(text: &str) -> impl Iterator<Item = u64> {
    text.split_whitespace().filter_map(|word| word.parse().ok())
}

/// The file system id in the line `Uid:` or `Gid:`.
fn fs_id(status: &str, name: &str) -> Option<u64> {
    numbers(field(status, name)).nth(3)
}

/// The supplementary groups and the primary one.
fn groups(status: &str) -> impl Iterator<Item = u64> {
    numbers(field(status, "Groups:")).chain(fs_id(status, "Gid:"))
}

/// Whether a `gid_map`, with lines of the form "inside outside count", includes `gid`.
fn is_mapped(map: &str, gid: u32) -> bool {
    map.lines().any(|line| match numbers(line).collect::<Vec<_>>()[..] {
        [_, first, count] => (first..first + count).contains(&u64::from(gid)),
        _ => false,
    })
}

fn has_fatal_signal(status: &str) -> bool {
    let bit = |signal: i32| 1_u64 << (signal - 1);
    let pending = mask(status, "SigPnd:") | mask(status, "ShdPnd:");
    if field(status, "TracerPid:") != "0" {
        // A debugger can discard every other signal.
        return pending & bit(libc::SIGKILL) != 0;
    }
    let harmless = NOT_FATAL.into_iter().map(bit).sum::<u64>()
        | mask(status, "SigBlk:")
        | mask(status, "SigIgn:")
        | mask(status, "SigCgt:");
    pending & !harmless != 0
}

#[cfg(test)]
mod tests {
    use super::{has_fatal_signal, is_mapped};

    #[test]
    fn only_terminating_signals_are_fatal() {
        let status = |signal: i32, other: &str, tracer: u32| {
            let bit = 1_u64 << (signal - 1);
            format!("TracerPid:\t{tracer}\nShdPnd:\t{bit:016x}\n{other}:\t{bit:016x}\n")
        };
        for fatal in [libc::SIGKILL, libc::SIGTERM, libc::SIGQUIT] {
            assert!(has_fatal_signal(&status(fatal, "Other", 0)), "{fatal}");
        }
        for harmless in [libc::SIGCHLD, libc::SIGSTOP] {
            assert!(!has_fatal_signal(&status(harmless, "Other", 0)), "{harmless}");
        }
        for disposition in ["SigBlk", "SigIgn", "SigCgt"] {
            assert!(!has_fatal_signal(&status(libc::SIGTERM, disposition, 0)), "{disposition}");
        }
        assert!(!has_fatal_signal(&status(libc::SIGTERM, "Other", 77)));
        assert!(has_fatal_signal(&status(libc::SIGKILL, "Other", 77)));
    }

    #[test]
    fn gid_map_matches_outside_ids() {
        let map = "   0   1000   1\n   1 100000 65536\n";
        assert!([1000, 100_000, 165_535].iter().all(|gid| is_mapped(map, *gid)));
        assert!([0, 1001, 165_536].iter().all(|gid| !is_mapped(map, *gid)));
    }
}
