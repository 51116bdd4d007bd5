//! Starts, watches and kills the guard's processes. Every wait here also ends when the user's process does.

use std::{
    collections::BTreeMap,
    fs::File,
    io,
    os::{
        fd::{AsFd as _, BorrowedFd},
        unix::process::{CommandExt as _, ExitStatusExt as _},
    },
    path::Path,
    process::{Command, ExitStatus},
    time::{Duration, Instant},
};

use runtime::{descendants, launch};
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    process::{Pid, Signal, WaitOptions, kill_process_group, wait},
};

use crate::verdict::{OrToolFailure as _, Step, Verdict};

/// How often a wait looks for exits.
const POLL_INTERVAL: Timespec = Timespec { tv_sec: 0, tv_nsec: 5_000_000 };
/// How long killed processes may take to exit. A server first finishes its `fsync`.
const EXIT_TIMEOUT: Duration = Duration::from_secs(60);
/// How much of the end of a log a failure quotes.
const QUOTED_BYTES: u64 = 1000;
const QUOTED_LINES: usize = 5;

/// The children whose exits matter. An ID cannot be reused before [`Self::reap`] has recorded the exit, so no
/// signal reaches an unrelated process.
#[derive(Default)]
pub(crate) struct Children(BTreeMap<u32, Option<ExitStatus>>);

impl Children {
    /// Starts `command` as the leader of a process group.
    pub(crate) fn start(&mut self, command: &mut Command) -> Step<u32> {
        let child = command.process_group(0).spawn();
        let id = child.or_cannot(format_args!("start {}", command.get_program().display()))?.id();
        self.adopt(id);
        Ok(id)
    }

    /// Watches an orphan.
    pub(crate) fn adopt(&mut self, id: u32) {
        self.0.insert(id, None);
    }

    fn reap(&mut self) {
        while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
            if let Some(exit @ None) = self.0.get_mut(&pid.as_raw_pid().cast_unsigned()) {
                *exit = Some(ExitStatus::from_raw(status.as_raw()));
            }
        }
    }

    pub(crate) fn exit_of(&mut self, id: u32) -> Option<ExitStatus> {
        self.reap();
        self.0.get(&id).copied().flatten()
    }

    pub(crate) fn signal(&mut self, id: u32, signal: Signal) {
        if self.exit_of(id).is_none() {
            launch::signal(id, signal);
        }
    }

    /// Kills the group of a child that is still running.
    pub(crate) fn kill_group(&mut self, id: u32) {
        if let Some(group) = Pid::from_raw(id.cast_signed()).filter(|_| self.exit_of(id).is_none())
        {
            let _ = kill_process_group(group, Signal::KILL);
        }
    }

    /// Kills all descendants outside the trees of `spared`, and waits for their exits.
    pub(crate) fn kill_all(&mut self, spared: &[u32]) -> Step {
        let mut left = Vec::new();
        launch::wait(EXIT_TIMEOUT, || {
            // A spared process may exit meanwhile, and leave orphans.
            descendants::kill_all(spared);
            self.reap();
            left = descendants::list(spared);
            left.is_empty()
        });
        match left.first() {
            None => Ok(()),
            Some(id) => Err(Verdict::ToolFailed.because(format!("cannot kill process {id}"))),
        }
    }

    /// Returns whether `is_done` has become true within `limit`.
    pub(crate) fn wait_until(
        &mut self,
        limit: Duration,
        mut is_done: impl FnMut(&mut Self) -> bool,
    ) -> Step<bool> {
        let started = Instant::now();
        while !is_done(self) {
            if started.elapsed() >= limit {
                return Ok(false);
            }
            pause(&[])?;
        }
        Ok(true)
    }

    /// Runs `command` with its output in `log`. The inner error says how it has failed.
    pub(crate) fn run(
        &mut self,
        command: &mut Command,
        log: &Path,
        limit: Duration,
    ) -> Step<Result<(), String>> {
        let output = create(log)?;
        command.stdout(output.try_clone().or_cannot("open a log")?).stderr(output);
        let id = self.start(command)?;
        self.wait_until(limit, |children| children.exit_of(id).is_some())?;
        let failure = match self.exit_of(id) {
            Some(status) if status.success() => return Ok(Ok(())),
            Some(status) => format!("has failed ({status})"),
            None => format!("has not ended within {}", humantime::format_duration(limit)),
        };
        self.kill_group(id);
        Ok(Err(failure + &quote(log)))
    }
}

/// Waits for a moment, or until one of `pipes` can be read.
pub(crate) fn pause(pipes: &[BorrowedFd<'_>]) -> Step {
    let stdin = io::stdin();
    let all = std::iter::once(stdin.as_fd()).chain(pipes.iter().copied());
    let mut polled = Vec::from_iter(all.map(|it| PollFd::from_borrowed_fd(it, PollFlags::IN)));
    let _ = poll(&mut polled, Some(&POLL_INTERVAL));
    match polled[0].revents().is_empty() {
        true => Ok(()),
        false => Err(Verdict::Interrupted.because("interrupted")),
    }
}

/// Creates a file that only this user can read.
pub(crate) fn create(path: &Path) -> Step<File> {
    use std::os::unix::fs::OpenOptionsExt as _;
    let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(path);
    file.or_cannot(format_args!("create {}", path.display()))
}

/// The last lines of `log`, each indented on a new line.
pub(crate) fn quote(log: &Path) -> String {
    use std::io::{Read as _, Seek as _};
    let mut bytes = Vec::new();
    let _ = File::open(log).and_then(|mut file| {
        file.seek(io::SeekFrom::Start(file.metadata()?.len().saturating_sub(QUOTED_BYTES)))?;
        file.take(QUOTED_BYTES).read_to_end(&mut bytes)
    });
    let text = String::from_utf8_lossy(&bytes);
    let lines = Vec::from_iter(text.lines().filter(|line| !line.trim().is_empty()));
    let last = &lines[lines.len().saturating_sub(QUOTED_LINES)..];
    last.iter().flat_map(|line| ["\n    ", line]).collect()
}
