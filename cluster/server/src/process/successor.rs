//! The process that a mount's daemon starts in order to be replaced by it.

use std::{
    ffi::OsString,
    process::{Child, Stdio},
    sync::Arc,
    time::Duration,
};

use client::failure::{Failure, Kind, OrFail as _, Outcome};
use parking_lot::Mutex;
use runtime::parent::{REPORT_ENV, TIED_ENV};
use world::World;

use super::{
    child::{POLL_INTERVAL, Progress, read_reports},
    launch,
};

/// How long a successor whose handover has failed may take to close its session and exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

/// Dropping this ends the process, unless it was [detached](Self::detach).
pub(crate) struct Successor {
    pid: u32,
    child: Option<Child>,
    progress: Arc<Mutex<Progress>>,
}

impl Successor {
    /// Starts the installed program, with this process's log and its tie to a parent. With
    /// `notifies_systemd`, it also gets the service manager's socket.
    pub(crate) fn start(arguments: &[OsString], notifies_systemd: bool) -> Outcome<Self> {
        let cannot = || "cannot start the installed program".to_owned();
        let mut command = launch::own_command().or_fail(Kind::Failed, cannot)?;
        command.args(arguments).env(REPORT_ENV, "1").stdout(Stdio::piped());
        command.env_remove("SYSTEMD_EXEC_PID").env_remove("WATCHDOG_PID");
        match std::env::var_os(TIED_ENV) {
            Some(tied) => command.env(TIED_ENV, tied),
            None => command.stdin(Stdio::null()),
        };
        let notify_socket = std::env::var_os("NOTIFY_SOCKET").filter(|_| notifies_systemd);
        command.envs(notify_socket.map(|socket| ("NOTIFY_SOCKET", socket)));
        let mut child = command.spawn().or_fail(Kind::Failed, cannot)?;
        let progress = Arc::new(Mutex::new(Progress::Starting));
        if let Some(stdout) = child.stdout.take() {
            let progress = Arc::clone(&progress);
            std::thread::spawn(move || read_reports(stdout, &progress));
        }
        Ok(Self { pid: child.id(), child: Some(child), progress })
    }

    pub(crate) const fn id(&self) -> u32 {
        self.pid
    }

    /// Waits until the process has failed to start.
    pub(crate) async fn failure(&self, world: &World) -> Failure {
        loop {
            let progress = self.progress.lock().clone();
            if let Progress::Failed(kind, message) = progress {
                return Failure::new(kind, message).context("the new daemon failed");
            }
            world.clock.sleep(POLL_INTERVAL).await;
        }
    }

    /// Lets the process run on.
    pub(crate) fn detach(&mut self) {
        if let Some(mut child) = self.child.take() {
            std::thread::spawn(move || child.wait());
        }
    }
}

impl Drop for Successor {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            std::thread::spawn(move || {
                launch::wait(EXIT_TIMEOUT, || !matches!(child.try_wait(), Ok(None)));
                let _ = child.kill();
                child.wait()
            });
        }
    }
}
