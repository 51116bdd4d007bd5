//! A child process that runs this program, and reports whether it has started.

use std::{
    ffi::OsString,
    fs,
    io::{BufRead as _, BufReader},
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::{Child, ChildStdout, ExitStatus, Stdio},
    sync::Arc,
    time::{Duration, Instant},
};

use client::failure::{Failure, Kind, OrFail as _, Outcome};
use parking_lot::Mutex;
use rustix::process::Signal;
use world::{Time, World};

use super::launch;
use crate::{
    log_file,
    parent::{self, REPORT_ENV, TIED_ENV, WAITING},
};

/// How often a starting or stopping process is checked.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// How long a killed process has to exit. One that is stuck on a dead disk may never do so.
const KILL_TIMEOUT: Duration = Duration::from_secs(1);

/// Whether a child outlives the process that started it.
#[derive(Clone, Copy)]
pub(super) enum Lifetime {
    /// The child keeps running after its parent has exited.
    Independent,
    /// The child exits when its parent does, even if the parent is killed.
    TiedToParent,
}

/// What a process has reported about its start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    Starting,
    Waiting(String),
    Ready,
    Failed(Kind, String),
}

impl Progress {
    /// Parses a line of the child. An empty one stands for the end of its output.
    fn parse(line: &str) -> Self {
        if let Some(reason) = line.strip_prefix(WAITING) {
            return Self::Waiting(reason.to_owned());
        }
        if line.trim() == "ready" {
            return Self::Ready;
        }
        let Some((code, message)) = line.trim().split_once(' ') else {
            return Self::Failed(Kind::Failed, "the process exited before it was ready".to_owned());
        };
        let mut kinds = [Kind::Usage, Kind::Unreachable, Kind::Damage].into_iter();
        let kind = kinds.find(|kind| code.parse() == Ok(parent::exit_code(*kind)));
        Self::Failed(kind.unwrap_or(Kind::Failed), message.to_owned())
    }
}

/// A child process.
pub(super) struct Process {
    child: Child,
    progress: Arc<Mutex<Progress>>,
    /// The failure that the process has reported after its start.
    late_failure: Arc<Mutex<Option<String>>>,
    log: Option<PathBuf>,
}

/// Starts this program with `arguments` in the background, waits until it is ready, and returns its
/// process ID. The child logs to `log`, and its pid file is next to the log.
pub fn detach(arguments: &[OsString], log: &Path, timeout: Duration) -> Outcome<u32> {
    let mut process = Process::spawn(arguments, Some(log), Lifetime::Independent)?;
    let started = Instant::now();
    while !process.poll_start(started.elapsed(), timeout)? {
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(process.child.id())
}

impl Process {
    /// Starts this program with `arguments`. Without a `log`, the child shares this process's standard
    /// error and has no pid file.
    pub(super) fn spawn(
        arguments: &[OsString],
        log: Option<&Path>,
        lifetime: Lifetime,
    ) -> Outcome<Self> {
        let mut command =
            launch::own_command().or_fail(Kind::Failed, || "cannot find this program".into())?;
        command.args(arguments).env(REPORT_ENV, "1").stdout(Stdio::piped());
        if let Some(log) = log {
            let file = log_file::open(log);
            let file =
                file.or_fail(Kind::Failed, || format!("cannot open the log {}", log.display()))?;
            // With the file's name, the child can limit its size.
            command.stderr(file).env(log_file::FILE_ENV, log);
        }
        match lifetime {
            // The child stays in this process group until it is ready. While an automount is pending,
            // autofs blocks access to the mount point from every group but the automounter's.
            Lifetime::Independent => command.stdin(Stdio::null()),
            Lifetime::TiedToParent => {
                command.env(parent::PARENT_RELEASE_ENV, env!("CARGO_PKG_VERSION"));
                command.env(TIED_ENV, "1").stdin(Stdio::piped()).process_group(0)
            }
        };
        let mut child =
            command.spawn().or_fail(Kind::Failed, || "cannot start a process".into())?;
        if let Some(pid_file) = log.map(|log| log.with_extension("pid"))
            && let Err(error) = fs::write(&pid_file, format!("{}\n", child.id()))
        {
            abandon(&mut child, log);
            return Err(error)
                .or_fail(Kind::Failed, || format!("cannot write {}", pid_file.display()));
        }
        let progress = Arc::new(Mutex::new(Progress::Starting));
        let late_failure = Arc::default();
        let stdout = child.stdout.take();
        let process = Self { child, progress, late_failure, log: log.map(Path::to_owned) };
        if let Some(stdout) = stdout {
            let (progress, failure) = (process.progress.clone(), process.late_failure.clone());
            std::thread::spawn(move || {
                for line in read_reports(stdout, &progress).lines().map_while(Result::ok) {
                    let report =
                        line.split_once(' ').filter(|(code, _)| code.parse::<u8>().is_ok());
                    *failure.lock() = report.map(|(_, message)| message.to_owned());
                }
            });
        }
        Ok(process)
    }

    /// Why the process has failed, if it has reported that.
    pub(super) fn failure(&self) -> Option<String> {
        match self.progress() {
            Progress::Failed(_, message) => Some(message),
            _ => self.late_failure.lock().clone(),
        }
    }

    pub(super) fn progress(&self) -> Progress {
        self.progress.lock().clone()
    }

    /// Whether the process is ready. If its start has failed or `waited` has reached `timeout`, kills
    /// the process and returns the cause.
    pub(super) fn poll_start(&mut self, waited: Duration, timeout: Duration) -> Outcome<bool> {
        let late = || format!("not ready after {}", humantime::format_duration(timeout));
        let (kind, message) = match self.progress() {
            Progress::Ready => return Ok(true),
            Progress::Failed(kind, message) => (kind, message),
            Progress::Starting | Progress::Waiting(_) if waited < timeout => return Ok(false),
            Progress::Starting => (Kind::Unreachable, late()),
            Progress::Waiting(reason) => (Kind::Unreachable, format!("{}: {reason}", late())),
        };
        abandon(&mut self.child, self.log.as_deref());
        let log = self.log.as_ref().filter(|log| log.metadata().is_ok_and(|found| found.len() > 0));
        let hint = log.map(|log| format!(" (see {})", log.display())).unwrap_or_default();
        Err(Failure::new(kind, message + &hint))
    }

    /// How the process has ended, if it has.
    pub(super) fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().ok().flatten()
    }

    /// Sends SIGTERM, and SIGKILL at `deadline`. Returns whether the process exited in time.
    pub(super) async fn stop(mut self, world: &World, deadline: Time) -> bool {
        launch::signal(self.child.id(), Signal::TERM);
        if self.wait_for_exit(world, deadline).await {
            return true;
        }
        let _ = self.child.kill();
        self.wait_for_exit(world, world.clock.now() + KILL_TIMEOUT).await;
        false
    }

    async fn wait_for_exit(&mut self, world: &World, deadline: Time) -> bool {
        while matches!(self.child.try_wait(), Ok(None)) {
            if world.clock.now() >= deadline {
                return false;
            }
            world.clock.sleep(POLL_INTERVAL).await;
        }
        true
    }
}

/// Ends a process whose start has failed.
fn abandon(child: &mut Child, log: Option<&Path>) {
    let _ = child.kill();
    let _ = child.wait();
    remove_pid_file(log);
}

/// Removes the pid file of the process with this log.
pub(super) fn remove_pid_file(log: Option<&Path>) {
    if let Some(log) = log {
        let _ = fs::remove_file(log.with_extension("pid"));
    }
}

/// Stores each report of a child, until its start has succeeded or failed. Returns the rest.
pub(super) fn read_reports(
    stdout: ChildStdout,
    progress: &Mutex<Progress>,
) -> BufReader<ChildStdout> {
    let mut reader = BufReader::new(stdout);
    for line in (&mut reader).lines().map_while(Result::ok).chain([String::new()]) {
        let report = Progress::parse(&line);
        let is_final = !matches!(report, Progress::Waiting(_));
        *progress.lock() = report;
        if is_final {
            break;
        }
    }
    reader
}

#[cfg(test)]
mod tests {
    use super::{Kind, Progress};

    #[test]
    fn reports_are_parsed() {
        assert_eq!(Progress::parse("ready"), Progress::Ready);
        assert_eq!(Progress::parse("waiting for a disk"), Progress::Waiting("for a disk".into()));
        assert_eq!(Progress::parse("2 bad flag"), Progress::Failed(Kind::Usage, "bad flag".into()));
        assert_eq!(Progress::parse("9 other"), Progress::Failed(Kind::Failed, "other".into()));
        assert!(matches!(Progress::parse(""), Progress::Failed(Kind::Failed, _)));
    }
}
