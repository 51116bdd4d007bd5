//! Starts, restarts and stops the services of a node or of a `dev` cluster, each in a child process.

use std::{ffi::OsString, path::PathBuf, process::ExitStatus, time::Duration};

use client::failure::{Failure, Kind, Outcome};
use world::{Backoff, Time, World};

use super::child::{self, Lifetime, Process, Progress};
use crate::parent;

/// The pauses before restarts.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(30));

/// A process that was ready and has run this long restarts with the minimum pause.
const STABLE_AFTER: Duration = Duration::from_secs(30);

/// A service is reported after this many failures in a row, until it has been ready for a while.
const REPORTED_FAILURES: u32 = 2;
const RECOVERED_AFTER: Duration = Duration::from_secs(3);

/// The position of a service in the order of stopping.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Tier {
    /// Mounts and workers stop first, so that they can still write back.
    Client,
    /// Block servers.
    Block,
    /// Coordinators stop last.
    Coordinator,
}

/// What follows the end of a service's process.
pub enum Restart {
    /// The service ends with its process.
    Never,
    /// A new process starts at once.
    Immediately,
    /// After a growing pause, unless the process has refused this configuration file.
    WithBackoff(PathBuf),
}

/// How a service is run.
pub struct Spec {
    /// The subject of log messages, such as `block 101`.
    pub name: String,
    /// When it is stopped.
    pub tier: Tier,
    /// The command line, starting with the subcommand.
    pub arguments: Vec<OsString>,
    /// Without a log, the process shares this one's standard error.
    pub log: Option<PathBuf>,
    /// What follows the end of its process.
    pub restart: Restart,
    /// If set, a process that is not ready after this time is killed.
    pub start_timeout: Option<Duration>,
}

/// A supervised service. Its owner recognizes it by `id`.
pub struct Service<Id> {
    /// The owner's name for it.
    pub id: Id,
    /// How it is run.
    pub spec: Spec,
    backoff: Backoff,
    /// The failures since the process last ran for [`STABLE_AFTER`], and the reason of the last.
    failures: u32,
    last_error: String,
    state: State,
}

enum State {
    /// The process will be started at this time.
    Waiting(Time),
    Running {
        process: Process,
        since: Time,
    },
    /// The process is not started again.
    Ended,
}

/// Why a service has no process.
enum End {
    /// With the error that the process has reported, if it failed to start.
    Exited(ExitStatus, Option<String>),
    NotStarted(Failure),
}

impl<Id> Service<Id> {
    /// A service that starts at its first [`tick`](Self::tick).
    pub const fn new(id: Id, spec: Spec) -> Self {
        let state = State::Waiting(Time::ZERO);
        Self { id, spec, backoff: BACKOFF, failures: 0, last_error: String::new(), state }
    }

    fn progress(&self) -> Option<Progress> {
        match &self.state {
            State::Running { process, .. } => Some(process.progress()),
            State::Waiting(_) | State::Ended => None,
        }
    }

    /// Whether its process has reported that it is ready.
    pub fn is_ready(&self) -> bool {
        self.progress() == Some(Progress::Ready)
    }

    /// Whether its process waits for a missing disk.
    pub fn waits_for_disk(&self) -> bool {
        matches!(self.progress(), Some(Progress::Waiting(_)))
    }

    /// Whether it has ended for good.
    pub const fn has_ended(&self) -> bool {
        matches!(self.state, State::Ended)
    }

    /// Why the service does not stay running, if it keeps failing or was given up.
    pub fn failure(&self, now: Time) -> Option<&str> {
        let is_failing = match &self.state {
            State::Ended => self.failures > 0,
            State::Running { since, .. }
                if self.is_ready() && now.since(*since) >= RECOVERED_AFTER =>
            {
                false
            }
            _ => self.failures >= REPORTED_FAILURES && !self.waits_for_disk(),
        };
        is_failing.then_some(self.last_error.as_str())
    }

    /// Ends the pause before a restart.
    pub fn restart_now(&mut self) {
        if let State::Waiting(until) = &mut self.state {
            (*until, self.backoff) = (Time::ZERO, BACKOFF);
        }
    }

    /// Notices the end of the process, and starts a new one if that is due. Never waits, because one
    /// service may not get ready before another has been restarted.
    pub fn tick(&mut self, world: &World) {
        let now = world.clock.now();
        if let Some(end) = self.poll(now) {
            self.state = self.state_after(&end, world);
        }
        if matches!(self.state, State::Waiting(until) if until <= now)
            && let Err(failure) = self.spawn(now)
        {
            self.state = self.state_after(&End::NotStarted(failure), world);
        }
    }

    fn spawn(&mut self, now: Time) -> Outcome {
        let Spec { arguments, log, .. } = &self.spec;
        let process = Process::spawn(arguments, log.as_deref(), Lifetime::TiedToParent)?;
        self.state = State::Running { process, since: now };
        Ok(())
    }

    /// Whether the process is ready. Fails if its start has failed or timed out.
    fn poll_start(&mut self, now: Time) -> Outcome<bool> {
        let State::Running { process, since } = &mut self.state else { return Ok(false) };
        let timeout = self.spec.start_timeout.unwrap_or(Duration::MAX);
        let polled = process.poll_start(now.since(*since), timeout);
        polled.inspect_err(|_| self.state = State::Ended)
    }

    fn poll(&mut self, now: Time) -> Option<End> {
        if self.spec.start_timeout.is_some() {
            match self.poll_start(now) {
                Ok(true) => {}
                Ok(false) => return None,
                Err(failure) => return Some(End::NotStarted(failure)),
            }
        }
        let State::Running { process, since } = &mut self.state else { return None };
        let status = process.exit_status()?;
        if process.progress() == Progress::Ready && now.since(*since) >= STABLE_AFTER {
            (self.backoff, self.failures) = (BACKOFF, 0);
        }
        Some(End::Exited(status, process.failure()))
    }

    fn state_after(&mut self, end: &End, world: &World) -> State {
        let now = world.clock.now();
        self.failures = self.failures.saturating_add(1);
        self.last_error = match end {
            End::Exited(_, Some(error)) => error.clone(),
            End::Exited(status, None) => format!("its process has exited ({status})"),
            End::NotStarted(failure) => format!("{failure:#}"),
        };
        let name = &self.spec.name;
        let usage_code = i32::from(parent::exit_code(Kind::Usage));
        match (&self.spec.restart, end) {
            (Restart::Never, _) => State::Ended,
            (Restart::Immediately, _) => {
                if let End::NotStarted(failure) = end {
                    tracing::error!("{failure:#}");
                }
                tracing::warn!("{name} has exited; restarting it");
                State::Waiting(now)
            }
            (Restart::WithBackoff(config), End::Exited(status, _))
                if status.code() == Some(usage_code) =>
            {
                tracing::error!(
                    "{name} cannot run with {} and is not restarted; correct the error above, then \
                     restart `plumeria run`",
                    config.display()
                );
                State::Ended
            }
            (Restart::WithBackoff(_), _) => {
                let reason = match end {
                    End::Exited(status, _) => format!("has exited ({status})"),
                    End::NotStarted(failure) => format!("cannot start: {failure:#}"),
                };
                let pause = self.backoff.next_pause(world.rng());
                tracing::warn!("{name} {reason}; restarting it in {pause:.1?}");
                State::Waiting(now + pause)
            }
        }
    }

    /// Returns the service's name if its process was killed at `deadline`.
    async fn stop(&mut self, world: &World, deadline: Time) -> Option<String> {
        let is_clean = match std::mem::replace(&mut self.state, State::Ended) {
            State::Running { process, .. } => process.stop(world, deadline).await,
            State::Waiting(_) | State::Ended => true,
        };
        child::remove_pid_file(self.spec.log.as_deref());
        (!is_clean).then(|| self.spec.name.clone())
    }
}

/// Starts the services and waits until all are ready. Restarts none, and returns the first failure.
///
/// The servers start together, because each needs a Raft quorum to get ready. The clients start
/// afterwards, so that a server's failure is reported without waiting for a client's timeout.
pub async fn start_all<Id>(world: &World, services: &mut [Service<Id>]) -> Outcome {
    for is_client in [false, true] {
        let is_next = |service: &&mut Service<Id>| (service.spec.tier == Tier::Client) == is_client;
        for service in services.iter_mut().filter(is_next) {
            service.spawn(world.clock.now())?;
        }
        for service in services.iter_mut().filter(is_next) {
            while !service.poll_start(world.clock.now())? {
                world.clock.sleep(child::POLL_INTERVAL).await;
            }
        }
    }
    Ok(())
}

/// Stops the services, and gives each tier `timeout`. Returns the names of those that were killed.
pub async fn stop_all<Id>(
    world: &World,
    services: &mut [Service<Id>],
    timeout: Duration,
) -> Vec<String> {
    let mut killed = Vec::new();
    for tier in [Tier::Client, Tier::Block, Tier::Coordinator] {
        let deadline = world.clock.now() + timeout;
        let members = services.iter_mut().filter(|service| service.spec.tier == tier);
        let stops = members.map(|service| service.stop(world, deadline));
        killed.extend(futures_util::future::join_all(stops).await.into_iter().flatten());
    }
    killed
}
