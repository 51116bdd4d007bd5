//! Facts about a calling thread that FUSE requests do not carry, read from `/proc`.
//!
//! The thread is blocked in its request, so its id cannot be reused meanwhile. A thread outside the
//! daemon's PID namespace cannot be inspected; each method states its fallback. The fallbacks use the
//! request's user and group. If the mount allows ID mapping, requests have none, and such a caller is
//! treated as [`Process::UNKNOWN`].

pub(crate) mod credentials;

use std::{
    os::fd::AsRawFd,
    sync::atomic::{AtomicBool, AtomicU32, Ordering},
};

use rustix::process::{Pid, PidfdFlags, pidfd_open};
use world::{
    mount_table::is_nosuid_everywhere,
    procfs::{self, Status, Task},
};

use self::credentials::{Capability, Credentials};
use crate::types::Caller;

/// The kernel gives the machine's first PID namespace a fixed number.
const HOST_PID_NAMESPACE: &str = "pid:[4026531836]";

/// `kthreadd` is process 2, has no parent, and starts all other kernel threads.
const KERNEL_THREAD_PARENTS: [u32; 2] = [0, 2];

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
    Task::own().link("ns/pid").unwrap_or_default().to_string_lossy().into_owned()
}

/// Treats all callers as outside this process's PID namespace from now on.
pub(crate) fn ignore_thread_ids() {
    HAS_FOREIGN_IDS.store(true, Ordering::Relaxed);
}

/// Whether requests name their callers as this process does.
#[must_use]
pub fn has_own_thread_ids() -> bool {
    !HAS_FOREIGN_IDS.load(Ordering::Relaxed)
}

/// Whether this process can inspect the open files of every possible caller.
#[must_use]
pub fn can_inspect_all() -> bool {
    // Besides a lack of privileges, a security module can refuse it.
    pid_namespace() == HOST_PID_NAMESPACE
        && can_inspect(Process::of_request(Process::UNKNOWN.caller, 1))
}

/// Whether this process can inspect the open files of `process`.
#[must_use]
pub fn can_inspect(process: Process) -> bool {
    /// Saves the question for a thread that opens one file after another. If the answer has changed
    /// since, the daemon still reaches the thread's files through descriptors of its own.
    static LAST_VISIBLE: AtomicU32 = AtomicU32::new(u32::MAX);
    let is_visible = LAST_VISIBLE.load(Ordering::Relaxed) == process.thread
        || process.task().is_some_and(|task| task.link("ns/pid").is_some());
    if is_visible {
        LAST_VISIBLE.store(process.thread, Ordering::Relaxed);
    }
    is_visible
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
        Credentials::or_request(self).has(Capability::SetId)
    }

    /// The caller's credentials, without the mapping of an ID-mapped mount. Fallback: those of its request.
    #[must_use]
    pub fn credentials(self) -> Credentials {
        Credentials::or_request(self)
    }

    /// A user as whom the caller may use files. It is much faster than [`Self::credentials`].
    #[must_use]
    pub fn uid(self) -> u32 {
        let Some(task) = self.task().filter(|_| self.caller == Self::UNKNOWN.caller) else {
            return self.caller.uid;
        };
        // The owner is the effective user. Root may be a kernel thread, or act for another user.
        let effective = rustix::fs::stat(task.directory()).ok().map(|it| it.st_uid);
        let known = effective.filter(|uid| *uid != 0).or_else(|| self.file_system_uid());
        let exact = || Some(credentials::own_ids(self, &task.status()?)?.uid);
        known.or_else(exact).unwrap_or(self.caller.uid)
    }

    /// The user as whom the thread uses files, at a fraction of the cost of its status. `None` before
    /// Linux 6.13, and if it may be a kernel thread.
    #[expect(unsafe_code, reason = "rustix has no PIDFD_GET_INFO")]
    fn file_system_uid(self) -> Option<u32> {
        let flags = PidfdFlags::from_bits_retain(libc::PIDFD_THREAD);
        let thread = pidfd_open(Pid::from_raw(self.thread.try_into().ok()?)?, flags).ok()?;
        // SAFETY: the structure has only numbers, and the request's code includes its size.
        let (result, info) = unsafe {
            let mut info: libc::pidfd_info = std::mem::zeroed();
            (libc::ioctl(thread.as_raw_fd(), libc::PIDFD_GET_INFO, &raw mut info), info)
        };
        let has_ids = result == 0 && info.mask & u64::from(libc::PIDFD_INFO_CREDS) != 0;
        (has_ids && !KERNEL_THREAD_PARENTS.contains(&info.ppid)).then_some(info.fsuid)
    }

    /// Whether the caller is root or the daemon's user. Fallback: the user of the request.
    #[must_use]
    pub fn owns_mount(self) -> bool {
        [0, rustix::process::geteuid().as_raw()].contains(&self.uid())
    }

    /// Whether the caller sees a mount of `connection` without `nosuid`. Fallback: yes.
    #[must_use]
    pub fn may_honour_set_id(self, connection: u32) -> bool {
        self.task().is_none_or(|task| !is_nosuid_everywhere(&task, connection))
    }

    /// The caller's primary and supplementary groups. Fallback: the primary group.
    #[must_use]
    pub fn groups(self) -> Vec<u32> {
        Credentials::or_request(self).groups
    }

    /// Whether the caller is a member of `gid` or has `CAP_FSETID` over that group, and so may keep
    /// the setgid bit of a file of that group. Fallback: root, or the primary group.
    #[must_use]
    pub fn in_group_or_capable(self, gid: u32) -> bool {
        self.caller.gid == gid || Credentials::or_request(self).may_keep_setgid(gid)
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
    #[expect(unsafe_code, reason = "rustix has no tgkill")]
    pub fn is_daemon(self) -> bool {
        // `/proc` may be that of another PID namespace.
        // SAFETY: the arguments are numbers, and signal 0 only tests whether the thread exists.
        unsafe { libc::syscall(libc::SYS_tgkill, std::process::id(), self.thread, 0) == 0 }
    }

    /// Whether a signal is terminating the thread. Fallback: no.
    ///
    /// Only `status` may be read here: `stat` blocks while the thread closes files during `execve`.
    pub(crate) fn is_dying(self) -> bool {
        self.status().is_some_and(|status| has_fatal_signal(&status))
    }

    /// The thread in `/proc`.
    pub(crate) fn task(self) -> Option<Task> {
        (self.thread != 0 && procfs::has_own_ids()).then(|| Task::of(self.thread))
    }

    /// The parent process. `None` if it is outside the daemon's PID namespace.
    pub(crate) fn parent(self) -> Option<Self> {
        let parent = self.status()?.field("PPid").parse().ok()?;
        (parent != 0).then_some(Self::new(Self::UNKNOWN.caller, parent))
    }

    pub(crate) fn read(self, file: &str) -> Option<String> {
        self.task()?.text(file)
    }

    fn status(self) -> Option<Status> {
        self.task()?.status()
    }
}

fn has_fatal_signal(status: &Status) -> bool {
    let bit = |signal: i32| 1_u64 << (signal - 1);
    let pending = status.mask("SigPnd") | status.mask("ShdPnd");
    if status.field("TracerPid") != "0" {
        // A debugger can discard every other signal.
        return pending & bit(libc::SIGKILL) != 0;
    }
    let harmless = NOT_FATAL.into_iter().map(bit).sum::<u64>()
        | status.mask("SigBlk")
        | status.mask("SigIgn")
        | status.mask("SigCgt");
    pending & !harmless != 0
}

#[cfg(test)]
mod tests {
    use super::{Process, Status, has_fatal_signal};

    #[test]
    #[expect(unsafe_code, reason = "rustix has no setfsuid")]
    fn root_that_acts_for_a_user_is_that_user() {
        let own = rustix::process::geteuid().as_raw();
        let thread = rustix::thread::gettid().as_raw_pid().cast_unsigned();
        for uid in [if own == 0 { 1500 } else { own }, own] {
            // SAFETY: the argument is a number, and the call affects only this thread.
            unsafe { libc::setfsuid(uid) };
            assert_eq!(Process::new(Process::UNKNOWN.caller, thread).uid(), uid);
        }
    }

    #[test]
    fn only_terminating_signals_are_fatal() {
        let status = |signal: i32, other: &str, tracer: u32| {
            let bit = 1_u64 << (signal - 1);
            Status(format!("TracerPid:\t{tracer}\nShdPnd:\t{bit:016x}\n{other}:\t{bit:016x}\n"))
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
}
