//! Starts, replaces and stops the daemons of shared mounts, by running `plumeria mount` and
//! `plumeria umount`.

use std::{
    fs::File,
    io,
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

use client::failure::{Kind, OrFail as _, Outcome};
use runtime::{
    control,
    mount_state::{Condition, MountState},
    parent::exit_code,
};
use tonic::Status;

use super::{Settings, bind::MountTable, records::SharedMount};

/// How much longer than its own timeout a command may take.
const COMMAND_MARGIN: Duration = Duration::from_secs(15);
/// How long a daemon may take to report its state, which does not involve the cluster.
const STATE_TIMEOUT: Duration = Duration::from_secs(3);

/// Whether a shared mount serves.
pub(super) enum Health {
    Serving(MountState),
    /// It may continue by itself, and may have unsaved changes. The text is the cause.
    Waiting(String),
    /// Only a new mount helps. The text is the cause.
    Down(String),
}

impl Health {
    pub(super) fn of(table: &MountTable, mountpoint: &Path) -> Self {
        if !table.is_mounted(mountpoint) {
            return Self::Down("the volume is not mounted".to_owned());
        }
        match control::state(mountpoint, STATE_TIMEOUT) {
            Ok(state) => match &state.condition {
                Condition::Serving => Self::Serving(state),
                other => {
                    let cause =
                        format!("the mount's state: {}", other.problem().unwrap_or_default());
                    if other.has_failed() { Self::Down(cause) } else { Self::Waiting(cause) }
                }
            },
            Err(error @ control::Error::Dead) => Self::Down(error.to_string()),
            Err(_) => Self::Waiting("the mount's daemon does not answer".to_owned()),
        }
    }
}

pub(super) struct Daemons {
    program: fn() -> io::Result<Command>,
    cluster: PathBuf,
    options: Vec<String>,
    cgroup: Option<PathBuf>,
    timeout: Duration,
}

impl Daemons {
    pub(super) fn new(settings: &Settings, timeout: Duration) -> Outcome<Self> {
        let cluster = std::path::absolute(&settings.cluster)
            .or_fail(Kind::Usage, || format!("cannot find {}", settings.cluster.display()))?;
        if let Some(cgroup) = &settings.daemon_cgroup {
            open_cgroup(cgroup).or_fail(Kind::Failed, || {
                format!(
                    "cannot use {}, which must be in a writable cgroup v2 tree",
                    cgroup.display()
                )
            })?;
        }
        let (options, cgroup) = (settings.mount_options.clone(), settings.daemon_cgroup.clone());
        Ok(Self { program: settings.program, cluster, options, cgroup, timeout })
    }

    /// Starts a daemon. It takes over from a live one, and replaces a dead or failed mount.
    pub(super) fn start(&self, shared: &SharedMount) -> Result<(), Status> {
        let source = &shared.record.source;
        // Jobs would let a pod in the host's network reach files outside its claim.
        let options =
            self.options.iter().chain(&source.options).map(String::as_str).chain(["nojobs"]);
        self.run(shared, |command| {
            command.arg("mount").arg(&self.cluster).arg(&shared.mountpoint);
            command.args([
                "--detach",
                "--take-over",
                "--quiet",
                "--volume",
                source.volume.as_str(),
            ]);
            command.args(options.map(|option| format!("-o={option}")));
        })
    }

    /// Writes back and unmounts.
    pub(super) fn stop(&self, shared: &SharedMount) -> Result<(), Status> {
        let state = control::state(&shared.mountpoint, STATE_TIMEOUT);
        let force = matches!(state, Err(control::Error::Dead)).then_some("--force");
        self.run(shared, |command| {
            command.arg("umount").args(force).arg(&shared.mountpoint);
        })
    }

    fn run(
        &self,
        shared: &SharedMount,
        add_arguments: impl FnOnce(&mut Command),
    ) -> Result<(), Status> {
        let cannot = |error: io::Error| Status::internal(format!("cannot run plumeria: {error}"));
        let mut command = self.command(shared).map_err(cannot)?;
        add_arguments(&mut command);
        command.arg(format!("--timeout={}", humantime::format_duration(self.timeout)));
        let limit = self.timeout.saturating_add(COMMAND_MARGIN);
        let output = control::with_timeout(limit, move || command.output())
            .map_err(|error| Status::unavailable(error.to_string()))?
            .map_err(cannot)?;
        let errors = String::from_utf8_lossy(&output.stderr);
        let message = match errors.lines().find_map(|line| line.strip_prefix("error: ")) {
            Some(message) => message.to_owned(),
            None => format!("plumeria has ended with {}: {}", output.status, errors.trim()),
        };
        let exited_for = |kind: Kind| output.status.code() == Some(exit_code(kind).into());
        if output.status.success() {
            Ok(())
        } else if exited_for(Kind::Usage) {
            Err(Status::invalid_argument(message))
        } else if exited_for(Kind::Unreachable) {
            Err(Status::unavailable(message))
        } else {
            Err(Status::failed_precondition(message))
        }
    }

    /// A command that is independent of this process. It holds the lock of `shared` until it exits.
    #[expect(unsafe_code, reason = "the child must change its cgroup before it starts a daemon")]
    fn command(&self, shared: &SharedMount) -> io::Result<Command> {
        let mut command = (self.program)()?;
        command.stdin(shared.lock.try_clone()?).stdout(Stdio::null()).stderr(Stdio::piped());
        command.current_dir("/").process_group(0);
        if let Some(cgroup) = &self.cgroup {
            let processes = open_cgroup(cgroup)?;
            let join = move || -> io::Result<()> {
                rustix::io::write(&processes, b"0")?;
                Ok(())
            };
            // SAFETY: `join` makes one system call, and neither allocates nor locks.
            unsafe { command.pre_exec(join) };
        }
        Ok(command)
    }
}

/// Creates the cgroup if needed, and opens its list of processes.
fn open_cgroup(cgroup: &Path) -> io::Result<File> {
    std::fs::create_dir_all(cgroup)?;
    File::options().write(true).open(cgroup.join("cgroup.procs"))
}
