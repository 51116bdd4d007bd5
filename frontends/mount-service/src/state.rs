//! Announces whether a mount can serve: to tools, to systemd, and after a failure to the cluster.

use std::{path::Path, sync::Arc, time::Duration};

use client::remote::Access;
use metrics::catalog;
use monitor::{Report, Reporter};
use parking_lot::Mutex;
use runtime::{
    Presence,
    mount_state::{Condition, LostFile, MountState},
    parent,
    session::client_report,
};
use serde_json::json;
use world::{Task, Time, World, background};

/// The most lost files that the state names. The log has all.
const MAX_LOST_FILES: usize = 20;
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The pause after the session of a failed mount could not be opened.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// A shorter wait opens no session, because many replicas may fall behind together.
const MIN_REPORTED_WAIT: Duration = Duration::from_secs(10);

pub(super) fn convert(world: &World, status: &mount::Status) -> MountState {
    let mut state = MountState::default();
    state.condition = match &status.state {
        mount::State::Waiting { since, cause, .. } => Condition::Waiting {
            cause: (*cause).to_owned(),
            seconds: world.clock.now().since(*since).as_secs(),
        },
        mount::State::Failed { reason, .. } => Condition::Failed { reason: reason.clone() },
        _ => Condition::Serving,
    };
    runtime::reporting::VERSION.clone_into(&mut state.release);
    state.failed_descriptors = status.losses.failed_descriptors;
    state.lost_files_total = status.losses.total_files;
    let now = world.clock.wall().seconds;
    for lost in status.losses.files.iter().rev().take(MAX_LOST_FILES) {
        let file = LostFile {
            path: client_report::shorten(lost.path.clone()),
            loss: lost.kind.to_string(),
            seconds_ago: now.saturating_sub(lost.at.seconds).try_into().unwrap_or(0),
            is_open: lost.is_open,
        };
        state.lost_files.push(file);
    }
    state
}

/// Keeps systemd's status line current. A mount's reports travel with its lease renewals, so for a
/// mount that has failed, or waits and has no lease, this also keeps a session, which takes no locks.
pub(super) struct Announcer {
    world: World,
    mountpoint: String,
    /// False for a snapshot or a read replica.
    has_session: bool,
    task: Mutex<Option<Task>>,
    presence: Presence,
}

impl Announcer {
    pub(super) fn new(
        world: &World,
        access: &Access,
        mountpoint: &Path,
        has_session: bool,
    ) -> Arc<Self> {
        let name = if has_session { "failed mount" } else { "waiting or failed mount" };
        Arc::new(Self {
            world: world.clone(),
            mountpoint: mountpoint.display().to_string(),
            has_session,
            task: Mutex::default(),
            presence: Presence::new(world, access.services.clone(), name),
        })
    }

    /// Announces the reports of `reporter` from now on.
    pub(super) fn start(self: &Arc<Self>, reporter: Arc<dyn Reporter>) {
        *self.task.lock() =
            Some(background::spawn(&self.world, "mount state", Arc::clone(self).run(reporter)));
    }

    pub(super) async fn stop(&self) {
        self.task.lock().iter().for_each(Task::abort);
        self.presence.close().await;
    }

    async fn run(self: Arc<Self>, reporter: Arc<dyn Reporter>) {
        let (mut announced, mut retry_at) = (String::new(), Time::ZERO);
        let mut served_at = self.world.clock.now();
        loop {
            let report = reporter.report();
            let line = status_line(&report);
            if line != announced {
                parent::notify_status(&line);
                announced = line;
            }
            let now = self.world.clock.now();
            if report.not_ready.is_none() {
                served_at = now;
            }
            let has_failed = report.metrics.number(&catalog::MOUNT_STATE, "failed") == Some(1.0);
            if !has_failed && (self.has_session || now.since(served_at) < MIN_REPORTED_WAIT) {
                self.presence.close().await;
            } else if retry_at <= now && !self.send(report).await {
                retry_at = self.world.clock.now() + RETRY_INTERVAL;
            }
            self.world.clock.sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns whether there is a session that sends `report`.
    async fn send(&self, report: Report) -> bool {
        let stats = json!({ "mountpoint": self.mountpoint, "pid": std::process::id() });
        self.presence.send(stats, report).await.is_ok()
    }
}

fn status_line(report: &Report) -> String {
    let failing = report.metrics.number(&catalog::MOUNT_FAILED_DESCRIPTORS, "").unwrap_or(0.0);
    match &report.not_ready {
        Some(problem) => problem.clone(),
        None if failing > 0.0 => {
            "serving, but open files have lost changes or locks: see `plumeria doctor`".to_owned()
        }
        None => "serving".to_owned(),
    }
}
