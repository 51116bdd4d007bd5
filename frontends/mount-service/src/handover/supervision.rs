//! Keeps the process that has started a daemon in control of its successors.
//!
//! systemd learns the new process id, and so does the pid file of a background mount. A shell, a
//! container runtime or `plumeria dev` knows only the first process. That one therefore stays as the
//! *supervisor*: it forwards shutdown signals, and ends with the last daemon. Each daemon inherits
//! a socket to it, and exits if the supervisor is killed.

use std::{
    io,
    os::{
        fd::{AsFd as _, BorrowedFd, IntoRawFd as _, OwnedFd},
        unix::process::CommandExt as _,
    },
    path::PathBuf,
    sync::Arc,
};

use client::failure::{Failure, Kind, OrFail as _, Outcome};
use runtime::{launch, log_file, parent, signals::Shutdown};
use rustix::process::Signal;
use world::World;

use super::{channel::Channel, message::Message};

/// Who must know which process serves a mount.
pub(crate) enum Supervision {
    ServiceManager,
    /// The mount runs in the background.
    PidFile,
    /// An earlier process is the supervisor.
    Supervised(Arc<Channel>),
    /// This process becomes the supervisor after a reload.
    First {
        daemon_end: Channel,
        supervisor_end: Channel,
        /// It has other work, so it cannot be replaced by a smaller program.
        has_other_work: bool,
    },
}

impl Supervision {
    /// The supervision of this daemon, unless its predecessor passes a supervisor on.
    pub(crate) fn of_daemon() -> Outcome<Self> {
        let (variable, pid) = (std::env::var_os::<&str>, std::process::id());
        // systemd names the process that it has started. The end of process 1 ends a container.
        let is_main_process = variable("NOTIFY_SOCKET").is_some()
            && variable("SYSTEMD_EXEC_PID").is_none_or(|main| main == *pid.to_string())
            && pid != 1;
        if is_main_process {
            Ok(Self::ServiceManager)
        } else if parent::is_background() && variable(parent::TIED_ENV).is_none() {
            Ok(Self::PidFile)
        } else {
            Self::first(false)
        }
    }

    /// The supervision of a mount whose process also runs servers.
    pub(crate) fn of_embedded_mount() -> Outcome<Self> {
        Self::first(true)
    }

    fn first(has_other_work: bool) -> Outcome<Self> {
        let (daemon_end, supervisor_end) =
            Channel::pair().or_fail(Kind::Failed, || "cannot create a socket".into())?;
        Ok(Self::First { daemon_end, supervisor_end, has_other_work })
    }

    /// Comes under the supervisor at the other end of `link`.
    pub(super) fn join(&mut self, world: &World, link: OwnedFd) {
        let link = match Channel::from_descriptor(link) {
            Ok(link) => Arc::new(link),
            Err(error) => return tracing::error!(%error, "cannot reach the mount's supervisor"),
        };
        let for_task = Arc::clone(&link);
        world.spawn("supervisor", async move {
            while for_task.receive().await.is_ok() {}
            tracing::error!("the mount's first process was killed, so its daemon exits too");
            std::process::exit(1);
        });
        *self = Self::Supervised(link);
    }

    pub(super) const fn is_service_manager(&self) -> bool {
        matches!(self, Self::ServiceManager)
    }

    fn link(&self) -> Option<&Channel> {
        match self {
            Self::Supervised(link) => Some(link),
            Self::First { daemon_end, .. } => Some(daemon_end),
            Self::ServiceManager | Self::PidFile => None,
        }
    }

    /// Announces the successor `pid`. Returns the socket that it must get.
    pub(super) async fn pass_to(&self, world: &World, pid: u32) -> Option<BorrowedFd<'_>> {
        match self {
            Self::ServiceManager => parent::notify(&format!("MAINPID={pid}")),
            Self::PidFile => update_pid_file(pid),
            Self::Supervised(_) | Self::First { .. } => {}
        }
        let link = self.link()?;
        link.notify(world, &Message::Replaced { pid }).await;
        Some(link.as_fd())
    }

    /// Reports the end of a daemon that has started no successor.
    pub(super) async fn report_exit(&self, world: &World, outcome: &Outcome) {
        if let Self::Supervised(link) = self {
            let error = outcome.as_ref().err().map(|failure| format!("{failure:#}"));
            link.notify(world, &Message::Exited { error }).await;
        }
    }

    /// Ends the work of a daemon that has started its successor. `command` waits for the end of its
    /// connection, which comes when this process has exited or supervises.
    pub(super) async fn step_back(self, command: Channel, shutdown: &mut Shutdown) -> Outcome {
        let Self::First { daemon_end, supervisor_end, has_other_work } = self else {
            let _open_until_exit = command.as_fd().try_clone_to_owned().map(OwnedFd::into_raw_fd);
            return Ok(());
        };
        drop(daemon_end);
        if !has_other_work {
            let Err(error) = exec_supervisor(&supervisor_end, &command);
            tracing::warn!(%error, "cannot start the supervisor; this process stays instead");
        }
        drop(command);
        supervise(&supervisor_end, shutdown).await
    }
}

/// Writes the successor's process id to the pid file beside the log, if that names this process.
fn update_pid_file(pid: u32) {
    let Some(log) = std::env::var_os(log_file::FILE_ENV).map(PathBuf::from) else { return };
    let file = log.with_extension("pid");
    if launch::read_pid(&file) == Some(std::process::id())
        && let Err(error) = std::fs::write(&file, format!("{pid}\n"))
    {
        tracing::warn!(%error, ?file, "cannot update the pid file");
    }
}

/// Replaces this process by the installed program, which frees its memory and its old release.
fn exec_supervisor(link: &Channel, command: &Channel) -> io::Result<!> {
    let (link, command) =
        (link.as_fd().try_clone_to_owned()?, command.as_fd().try_clone_to_owned()?);
    Err(launch::own_command()?.arg("mount-supervisor").stdin(link).stdout(command).exec())
}

/// Forwards shutdown signals to the current daemon, until all daemons have closed `link`.
pub(crate) async fn supervise(link: &Channel, shutdown: &mut Shutdown) -> Outcome {
    let mut outcome = Err(Failure::new(Kind::Failed, "the mount's daemon has died"));
    let (mut daemon, mut is_stopping, mut next) = (None, false, Box::pin(link.receive()));
    loop {
        tokio::select! {
            biased;
            received = &mut next => {
                match received.map(|frame| frame.message) {
                    Ok(Message::Replaced { pid }) => daemon = Some(pid),
                    Ok(Message::Exited { error }) => {
                        daemon = None;
                        outcome = error.map_or(Ok(()), |it| Err(Failure::new(Kind::Failed, it)));
                    }
                    // A later release may send more.
                    Ok(_) => {}
                    Err(error) if error.kind() == io::ErrorKind::InvalidData => {}
                    Err(_) => return outcome,
                }
                next = Box::pin(link.receive());
            }
            () = shutdown.requested() => is_stopping = true,
        }
        if let Some(pid) = daemon.filter(|_| is_stopping) {
            launch::signal(pid, Signal::TERM);
        }
    }
}
