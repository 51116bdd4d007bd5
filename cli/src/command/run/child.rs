//! One server of `plumeria run`: its process, and its restart with exponential backoff.

use std::{path::PathBuf, process, sync::Arc, time::Duration};

use client::failure::Kind;
use parking_lot::Mutex;
use rustix::process::Signal;
use wire::auth::Grant;
use world::{Time, World};

use crate::launch;

/// The limits on the pause before a restart. The pause doubles with each failure.
const MIN_BACKOFF: Duration = Duration::from_millis(200);
const MAX_BACKOFF: Duration = Duration::from_secs(30);
/// A process that was ready and has run this long restarts with the minimum pause.
const STABLE_AFTER: Duration = Duration::from_secs(30);
/// How often a stopping process is checked.
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A supervised server.
pub(super) struct Child {
    /// The server's role and ID.
    pub(super) grant: Grant,
    config: PathBuf,
    /// The server's `--timeout`.
    timeout: Duration,
    backoff: Duration,
    state: State,
}

enum State {
    /// The process will be started at this time.
    Waiting(Time),
    Running {
        process: process::Child,
        since: Time,
        progress: Arc<Mutex<Progress>>,
    },
    /// The process refused its configuration, or was stopped. It is not restarted.
    Abandoned,
}

/// What a process has reported about its start.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Progress {
    Starting,
    WaitingForDisk,
    Ready,
}

impl Child {
    pub(super) fn new(grant: Grant, config: PathBuf, timeout: Duration) -> Self {
        Self { grant, config, timeout, backoff: MIN_BACKOFF, state: State::Waiting(Time::ZERO) }
    }

    /// For example, `block 101`.
    pub(super) fn name(&self) -> String {
        self.grant.to_string().replace(':', " ")
    }

    pub(super) fn is_ready(&self) -> bool {
        self.has_reported(Progress::Ready)
    }

    pub(super) fn waits_for_disk(&self) -> bool {
        self.has_reported(Progress::WaitingForDisk)
    }

    fn has_reported(&self, expected: Progress) -> bool {
        matches!(&self.state, State::Running { progress, .. } if *progress.lock() == expected)
    }

    pub(super) const fn is_abandoned(&self) -> bool {
        matches!(self.state, State::Abandoned)
    }

    /// Starts the process if that is due, and notices its exit.
    pub(super) fn tick(&mut self, now: Time) {
        let was_ready = self.is_ready();
        let reason = match &mut self.state {
            State::Waiting(until) if *until <= now => match self.spawn(now) {
                Ok(running) => return self.state = running,
                Err(error) => format!("cannot start: {error}"),
            },
            State::Running { process, since, .. } => {
                let Ok(Some(status)) = process.try_wait() else { return };
                if was_ready && now.since(*since) >= STABLE_AFTER {
                    self.backoff = MIN_BACKOFF;
                }
                if status.code() == Some(launch::exit_code(Kind::Usage).into()) {
                    tracing::error!(
                        "{} cannot run with {} and is not restarted; correct the error above, \
                         then restart `plumeria run`",
                        self.name(),
                        self.config.display()
                    );
                    self.state = State::Abandoned;
                    return;
                }
                format!("has exited ({status})")
            }
            State::Waiting(_) | State::Abandoned => return,
        };
        let pause = humantime::format_duration(self.backoff);
        tracing::warn!("{} {reason}; restarting it in {pause}", self.name());
        self.state = State::Waiting(now + self.backoff);
        self.backoff = (self.backoff * 2).min(MAX_BACKOFF);
    }

    /// Starts the process, which shares this one's standard error.
    fn spawn(&self, now: Time) -> std::io::Result<State> {
        let mut process = launch::supervised_command()?
            .arg(self.grant.kind().to_string())
            .arg("--config")
            .arg(&self.config)
            .arg(format!("--timeout={}", humantime::format_duration(self.timeout)))
            .spawn()?;
        let progress = Arc::new(Mutex::new(Progress::Starting));
        if let Some(stdout) = process.stdout.take() {
            let progress = progress.clone();
            std::thread::spawn(move || {
                let on_wait = |_: &str| *progress.lock() = Progress::WaitingForDisk;
                if launch::read_report(stdout, on_wait) == "ready" {
                    *progress.lock() = Progress::Ready;
                }
            });
        }
        Ok(State::Running { process, since: now, progress })
    }

    /// Sends SIGTERM, and SIGKILL at `deadline`. Returns the server's name if it was killed.
    pub(super) async fn stop(&mut self, world: &World, deadline: Time) -> Option<String> {
        let state = std::mem::replace(&mut self.state, State::Abandoned);
        let State::Running { mut process, .. } = state else { return None };
        launch::signal(process.id(), Signal::TERM);
        while matches!(process.try_wait(), Ok(None)) {
            if world.clock.now() >= deadline {
                // A process that is stuck on a dead disk may never exit, so do not wait for it.
                let _ = process.kill();
                return Some(self.name());
            }
            world.clock.sleep(STOP_POLL_INTERVAL).await;
        }
        None
    }
}
