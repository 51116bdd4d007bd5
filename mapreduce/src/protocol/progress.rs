//! Progress and status reports of a job. These types are stored as JSON in the job history.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{data::counters::Counters, error::Error};

/// The current phase of a job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// Listing the input and planning splits.
    #[default]
    Planning,
    /// Map tasks are running.
    Map,
    /// Reduce tasks are running.
    Reduce,
    /// Committing the output.
    Finishing,
    /// The job succeeded.
    Done,
    /// The job failed.
    Failed,
}

impl Phase {
    /// The name in tables and progress lines.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Planning => "planning",
            Self::Map => "map",
            Self::Reduce => "reduce",
            Self::Finishing => "finishing",
            Self::Done => "done",
            Self::Failed => "failed",
        }
    }
}

/// A summary of a job's progress.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Progress {
    /// The current phase.
    pub phase: Phase,
    /// Finished and total map tasks.
    pub maps: (u32, u32),
    /// Finished and total reduce tasks.
    pub reduces: (u32, u32),
    /// Input bytes read, and total input bytes.
    pub bytes: (u64, u64),
    /// Number of live workers.
    pub workers: u32,
    /// Number of failed attempts.
    pub failures: u32,
    /// Number of backup (speculative) attempts started.
    pub backups: u32,
    /// Number of running attempts with less than half the median rate.
    pub stragglers: u32,
    /// Time since the job started.
    pub elapsed: Duration,
    /// Average input rate since the maps started.
    pub bytes_per_second: u64,
    /// Estimated time left for the maps, or for the reduces once the maps are done.
    pub eta: Option<Duration>,
}

/// A running attempt.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Attempt {
    /// Name of the task, such as `map 3`.
    pub task: String,
    /// Attempt number, starting at 0.
    pub attempt: u32,
    /// Name of the attempt's log.
    pub label: String,
    /// Address of the worker.
    pub worker: String,
    /// Progress, from 0 to 1000.
    pub thousandths: u32,
    /// Running time so far.
    pub since: Duration,
    /// The program's last `reporter:status:` message.
    pub status: String,
}

/// A failed attempt.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Failure {
    /// Name of the task, such as `map 3`.
    pub task: String,
    /// Attempt number, starting at 0.
    pub attempt: u32,
    /// Name of the attempt's log.
    pub label: String,
    /// Address of the worker.
    pub worker: String,
    /// The error message.
    pub reason: String,
}

/// A worker that failed or shut down during the job.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LostWorker {
    /// Address of the worker.
    pub worker: String,
    /// One of `was lost`, `fell silent`, `was started again` and `left`.
    pub how: String,
    /// The attempts that were running on the worker and had to be rescheduled.
    pub attempts: Vec<String>,
}

impl LostWorker {
    /// Describes how the worker was lost and what it was running.
    #[must_use]
    pub fn reason(&self) -> String {
        match &self.attempts[..] {
            [] => format!("{} while idle", self.how),
            attempts => format!("{} while running {}", self.how, attempts.join(", ")),
        }
    }
}

/// A record or key group that was skipped because two attempts failed on it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Skip {
    /// The task whose split or partition contains the record or group.
    pub task: String,
    /// True for a key group, including all its values. Absent in data from older releases.
    #[serde(default)]
    pub group: bool,
    /// 0-based index within the split or partition.
    pub record: u64,
    /// The last error message, with the file and offset if known.
    pub reason: String,
}

impl Skip {
    /// A short name such as `record 7` or `group 7`.
    #[must_use]
    pub fn describe(&self) -> String {
        format!("{} {}", if self.group { "group" } else { "record" }, self.record)
    }
}

/// Explains why a worker is listed in [`JobStatus::aside`].
pub const EXCLUDED_WORKER_REASON: &str = "excluded from the job after repeated task failures";

/// The full status of a job, as shown by the CLI and the status page.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct JobStatus {
    /// The job ID in hexadecimal.
    pub id: String,
    /// The job name.
    pub name: String,
    /// The output directory.
    pub output: String,
    /// The progress summary.
    pub progress: Progress,
    /// Why the job failed; empty unless it failed.
    pub reason: String,
    /// Counters of accepted and running attempts.
    pub counters: Counters,
    /// The running attempts, limited to 100.
    pub attempts: Vec<Attempt>,
    /// The most recent failed attempts.
    pub failures: Vec<Failure>,
    /// The most recently lost workers.
    pub lost: Vec<LostWorker>,
    /// Workers excluded from scheduling after repeated task failures.
    pub aside: Vec<String>,
    /// Number of records skipped by accepted attempts.
    pub skipped: u64,
    /// Number of key groups skipped by accepted attempts.
    pub skipped_groups: u64,
    /// The skipped records and groups, limited to 1000.
    pub skips: Vec<Skip>,
    /// Samples of the input rate in bytes per second.
    pub rates: Vec<u64>,
    /// The interval between samples in `rates`.
    pub rate_every: Duration,
}

impl JobStatus {
    /// What other users than the job's own may see: its state and its progress.
    #[must_use]
    pub fn public(self) -> Self {
        let Self { id, progress, reason, rates, rate_every, .. } = self;
        let reason = Some(reason).filter(|it| *it == Error::Killed.to_string()).unwrap_or_default();
        Self { id, progress, reason, rates, rate_every, ..Self::default() }
    }
}
