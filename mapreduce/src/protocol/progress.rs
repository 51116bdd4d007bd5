//! What a job tells while it runs and when it is done.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::data::counters::Counters;

/// The part of a job that is running.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// The input is being looked at.
    #[default]
    Planning,
    /// Map tasks run.
    Map,
    /// Reduce tasks run.
    Reduce,
    /// The output is being put in its place.
    Finishing,
    /// All is done.
    Done,
    /// It did not work.
    Failed,
}

/// How far a job is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Progress {
    /// The running part.
    pub phase: Phase,
    /// Map tasks done, of all.
    pub maps: (u32, u32),
    /// Reduce tasks done, of all.
    pub reduces: (u32, u32),
    /// Input bytes read, of all.
    pub bytes: (u64, u64),
    /// Workers that answer.
    pub workers: u32,
    /// Attempts that failed.
    pub failures: u32,
    /// Backup attempts that were made of slow ones.
    pub backups: u32,
    /// Running attempts that are slower than half the usual.
    pub stragglers: u32,
    /// Since the job began.
    pub elapsed: Duration,
    /// Input bytes a second, since the maps began.
    pub bytes_per_second: u64,
    /// How long the maps will probably still take, or the reduces when the maps are done.
    pub eta: Option<Duration>,
}

/// An attempt that runs.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Attempt {
    /// Its task.
    pub task: String,
    /// Its number.
    pub attempt: u32,
    /// What its log is called.
    pub label: String,
    /// Where it runs.
    pub worker: String,
    /// Thousandths that are done.
    pub thousandths: u32,
    /// How long it has run.
    pub since: Duration,
    /// What its program says of itself (`reporter:status:`).
    pub status: String,
}

/// An attempt that failed.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Failure {
    /// Its task.
    pub task: String,
    /// Its number.
    pub attempt: u32,
    /// What its log is called.
    pub label: String,
    /// Where it ran.
    pub worker: String,
    /// Why.
    pub reason: String,
}

/// A worker that was lost, or left.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LostWorker {
    /// Where it was.
    pub worker: String,
    /// How it was lost.
    pub how: String,
    /// The attempts that ran there, and were made again elsewhere.
    pub attempts: Vec<String>,
}

impl LostWorker {
    /// How it was lost, and what it was at.
    #[must_use]
    pub fn reason(&self) -> String {
        match &self.attempts[..] {
            [] => format!("{}, with nothing to do", self.how),
            attempts => format!("{}, at {}", self.how, attempts.join(", ")),
        }
    }
}

/// A record or key group that is left out, because two attempts failed on it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Skip {
    /// The task that has it in its split or partition.
    pub task: String,
    /// Whether it is a key group, with all of its values. Older releases have none.
    #[serde(default)]
    pub group: bool,
    /// Its number in the split or partition, counted from 0.
    pub record: u64,
    /// What the last failure on it said; names the file and the place in it, as far as that is known.
    pub reason: String,
}

impl Skip {
    /// What it is: `record 7` or `group 7`.
    #[must_use]
    pub fn describe(&self) -> String {
        format!("{} {}", if self.group { "group" } else { "record" }, self.record)
    }
}

/// Why a worker that is in [`JobStatus::aside`] is there.
pub const EXCLUDED_WORKER_REASON: &str =
    "gets nothing more: one task after the other has failed there";

/// A job's account of itself, for whoever looks.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct JobStatus {
    /// The job.
    pub id: String,
    /// Its name.
    pub name: String,
    /// Where its output goes.
    pub output: String,
    /// How far it is.
    pub progress: Progress,
    /// Why it failed; empty: it did not.
    pub reason: String,
    /// What was counted so far, in attempts that count or may yet.
    pub counters: Counters,
    /// What runs; the first hundred.
    pub attempts: Vec<Attempt>,
    /// The latest failures.
    pub failures: Vec<Failure>,
    /// The latest workers that were lost.
    pub lost: Vec<LostWorker>,
    /// Workers that are given nothing because one task after the other failed there.
    pub aside: Vec<String>,
    /// Records that were skipped, in attempts that count.
    pub skipped: u64,
    /// Key groups that were skipped, in attempts that count.
    pub skipped_groups: u64,
    /// Which records and groups those are; the first thousand.
    pub skips: Vec<Skip>,
    /// Input bytes a second, at equal distances.
    pub rates: Vec<u64>,
    /// The distance of the rates.
    pub rate_every: Duration,
}
