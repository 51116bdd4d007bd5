//! The process that a mount's daemon starts in order to be replaced by it.

use std::{
    ffi::OsString,
    io::{self, Read as _},
    os::{fd::OwnedFd, unix::process::CommandExt as _},
    process::{Child, ChildStdout, Command, Stdio},
    sync::Arc,
    time::Duration,
};

use client::failure::{Failure, Kind, OrFail as _, Outcome};
use parking_lot::Mutex;
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal},
};
use world::World;

use super::{
    child::{POLL_INTERVAL, Progress, read_reports},
    launch,
};
use crate::parent::{REPORT_ENV, TIED_ENV};

/// How long a successor whose handover has failed may take to close its session and exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);

/// Dropping this kills the process, unless it was [detached](Self::detach).
pub struct Successor {
    pid: u32,
    /// Unlike the id, this never names a later process. Linux has it from 5.3 on.
    pidfd: Option<OwnedFd>,
    progress: Arc<Mutex<Progress>>,
    is_detached: bool,
}

/// A process that was just started.
struct Started {
    pid: u32,
    stdout: Option<ChildStdout>,
    /// `None` for an orphan.
    child: Option<Child>,
}

impl Successor {
    /// Starts the installed program, with this process's log and its tie to a parent. With
    /// `for_systemd`, it becomes a child of the service manager, and gets its socket.
    pub fn start(arguments: &[OsString], for_systemd: bool) -> Outcome<Self> {
        let cannot = || "cannot start the installed program".to_owned();
        let mut command = launch::own_command().or_fail(Kind::Failed, cannot)?;
        command.args(arguments).env(REPORT_ENV, "1").stdout(Stdio::piped());
        command.env_remove("SYSTEMD_EXEC_PID").env_remove("WATCHDOG_PID");
        match std::env::var_os(TIED_ENV) {
            Some(tied) => command.env(TIED_ENV, tied),
            None => command.stdin(Stdio::null()),
        };
        let notify_socket = std::env::var_os("NOTIFY_SOCKET").filter(|_| for_systemd);
        command.envs(notify_socket.map(|socket| ("NOTIFY_SOCKET", socket)));
        // When it stops a unit, systemd waits only for a main process that was its child at the time
        // of `MAINPID=`. It kills any other at once, before the write-back.
        let started = if for_systemd { start_orphan(command) } else { start_child(command) };
        let Started { pid, stdout, child } = started.or_fail(Kind::Failed, cannot)?;
        let pidfd = Pid::from_raw(pid.cast_signed())
            .and_then(|pid| pidfd_open(pid, PidfdFlags::empty()).ok());
        let progress = Arc::new(Mutex::new(Progress::Starting));
        let for_thread = Arc::clone(&progress);
        std::thread::spawn(move || {
            stdout.into_iter().for_each(|stdout| drop(read_reports(stdout, &for_thread)));
            child.map(|mut child| child.wait())
        });
        Ok(Self { pid, pidfd, progress, is_detached: false })
    }

    /// The process ID.
    pub const fn id(&self) -> u32 {
        self.pid
    }

    /// Waits until the process has failed to start.
    pub async fn failure(&self, world: &World) -> Failure {
        loop {
            let progress = self.progress.lock().clone();
            if let Progress::Failed(kind, message) = progress {
                return Failure::new(kind, message).context("the new daemon failed");
            }
            world.clock.sleep(POLL_INTERVAL).await;
        }
    }

    /// Lets the process run on.
    pub const fn detach(&mut self) {
        self.is_detached = true;
    }

    /// Ends the process after a failed handover. It may hold the FUSE device, so after a crash of the
    /// daemon that serves, calls would wait instead of failing.
    pub async fn discard(self, world: &World) {
        if !self.wait_for_exit(world, EXIT_TIMEOUT).await {
            self.signal(Signal::KILL);
            self.wait_for_exit(world, EXIT_TIMEOUT).await;
        }
    }

    /// Sends `signal` to the process.
    pub fn signal(&self, signal: Signal) {
        match &self.pidfd {
            Some(pidfd) => _ = pidfd_send_signal(pidfd, signal),
            None => launch::signal(self.pid, signal),
        }
    }

    /// Returns whether the process has exited within `timeout`.
    pub async fn wait_for_exit(&self, world: &World, timeout: Duration) -> bool {
        let deadline = world.clock.now() + timeout;
        while !self.has_exited() {
            if world.clock.now() >= deadline {
                return false;
            }
            world.clock.sleep(POLL_INTERVAL).await;
        }
        true
    }

    fn has_exited(&self) -> bool {
        let Some(pidfd) = &self.pidfd else { return !launch::is_alive(self.pid) };
        poll(&mut [PollFd::new(pidfd, PollFlags::IN)], Some(&Timespec::default())) == Ok(1)
    }
}

impl Drop for Successor {
    fn drop(&mut self) {
        if !self.is_detached && !self.has_exited() {
            self.signal(Signal::KILL);
        }
    }
}

fn start_child(mut command: Command) -> io::Result<Started> {
    let mut child = command.spawn()?;
    Ok(Started { pid: child.id(), stdout: child.stdout.take(), child: Some(child) })
}

/// Starts `command` through a process that exits at once, so that the service manager inherits it.
#[expect(unsafe_code, reason = "std cannot fork twice")]
fn start_orphan(mut command: Command) -> io::Result<Started> {
    let (mut reader, writer) = io::pipe()?;
    // SAFETY: the process that runs this has one thread.
    let fork = move || match unsafe { libc::fork() } {
        -1 => Err(io::Error::last_os_error()),
        0 => Ok(()),
        pid => {
            let _ = rustix::io::write(&writer, &pid.to_ne_bytes());
            // SAFETY: the call runs no handlers, and touches no memory.
            unsafe { libc::_exit(0) }
        }
    };
    // SAFETY: the closure only makes system calls.
    let mut parent = unsafe { command.pre_exec(fork) }.spawn()?;
    // This closes the pipe's other end.
    drop(command);
    parent.wait()?;
    let mut pid = [0; 4];
    reader.read_exact(&mut pid)?;
    Ok(Started { pid: u32::from_ne_bytes(pid), stdout: parent.stdout.take(), child: None })
}
