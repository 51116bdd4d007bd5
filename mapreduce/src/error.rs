//! The crate's error type. The messages are written for the user who submitted the job.

use fs::path::display;

/// An error in submitting or running a job.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The output directory already exists.
    #[error("the output directory {} already exists; choose another or remove it first", display(.0))]
    OutputExists(String),
    /// The output directory disappeared while the job was running.
    #[error(
        "the output directory {output} was removed or moved while the job was running: {reason}"
    )]
    OutputGone {
        /// Path of the output directory.
        output: String,
        /// The failure that followed.
        reason: String,
    },
    /// An input is missing.
    #[error("the input {} does not exist", display(.0))]
    NoInput(String),
    /// An input pattern matches no file.
    #[error("no input matches {} (0 files)", display(.0))]
    NoMatch(String),
    /// An input is unreadable or malformed.
    #[error("cannot read the input {}: {reason}", display(path))]
    Input {
        /// Path of the input.
        path: String,
        /// Description of the problem.
        reason: String,
    },
    /// The job spec is invalid, or the job failed for a reason that has no other variant.
    #[error("{0}")]
    Spec(String),
    /// No worker could be reached.
    #[error(
        "no worker is reachable ({0}); start workers with `plumeria worker`, or check their \
         addresses in the configuration"
    )]
    NoWorkers(String),
    /// The in-process workers stopped because too many of the job's functions hung.
    #[error(
        "the job's functions never return and still hold their memory, so this process is \
         exiting; last failure: {0}"
    )]
    Clogged(String),
    /// A task reached its limit of failed attempts.
    #[error("{task} failed {attempts} times; last error: {reason}")]
    Task {
        /// Name of the task, such as `map 3`.
        task: String,
        /// Number of failed attempts.
        attempts: u32,
        /// Error message of the last attempt.
        reason: String,
    },
    /// A worker was unreachable or sent an invalid reply.
    #[error("worker {place}: {reason}")]
    Worker {
        /// Address of the worker.
        place: String,
        /// Description of the failure.
        reason: String,
    },
    /// The file system failed.
    #[error("{what}: {error}")]
    Files {
        /// The operation that failed.
        what: String,
        /// The underlying error.
        #[source]
        error: fs::Error,
    },
    /// The local disk failed.
    #[error("{what}: {error}")]
    Disk {
        /// The operation that failed.
        what: String,
        /// The underlying error.
        #[source]
        error: std::io::Error,
    },
    /// A function or program failed on a record.
    #[error("record {number} of the split, at byte {offset} of {}: {reason}", display(path))]
    Record {
        /// Path of the input file.
        path: String,
        /// Byte offset of the record in the file.
        offset: u64,
        /// Index of the record within its split.
        number: u64,
        /// Description of the failure.
        reason: String,
    },
    /// A function or program failed on a key group.
    #[error("{}: {reason}", key.as_ref().map_or_else(|| format!("key group {number}"), |key| format!("the key {key}")))]
    Group {
        /// The key, if it is known.
        key: Option<String>,
        /// Index of the group within its partition.
        number: u64,
        /// Description of the failure.
        reason: String,
    },
    /// A program failed on a split.
    #[error("the split of {length} bytes at byte {offset} of {}{}: {reason}", display(path), number.map_or(String::new(), |number| format!(", record {number}")))]
    Split {
        /// Path of the input file.
        path: String,
        /// Byte offset of the split in the file.
        offset: u64,
        /// Length of the split in bytes.
        length: u64,
        /// Index of the failing record within the split, if the program reported its progress.
        number: Option<u64>,
        /// Description of the failure.
        reason: String,
    },
    /// A program of a streaming job failed.
    #[error("{program} failed with {end}{said}")]
    Program {
        /// The program's command line.
        program: String,
        /// The exit code, signal or timeout.
        end: String,
        /// The last lines of standard error, formatted as a suffix of the message.
        said: String,
    },
    /// A program of a streaming job could not be started.
    #[error("cannot run {program}: {reason}")]
    Start {
        /// The program's command line.
        program: String,
        /// Description of the failure.
        reason: String,
    },
    /// The native job is not registered on the worker.
    #[error(
        "unknown job {name:?}; this worker has: {known}. A custom job needs workers started from \
     its own binary"
    )]
    NoProgram {
        /// Name of the requested job.
        name: String,
        /// Comma-separated names of the registered jobs.
        known: String,
    },
    /// A user killed the job.
    #[error("the job was killed")]
    Killed,
    /// The job ID is unknown.
    #[error("job {0} not found; `plumeria mr ls` lists the running jobs")]
    NoJob(String),
    /// The attempt was cancelled.
    #[error("the attempt was cancelled")]
    Cancelled,
    /// Another coordinator has taken over the job.
    #[error(
        "this coordinator was presumed dead and another one took over the job; `plumeria mr \
         ls` shows the job's progress"
    )]
    Deposed,
    /// The coordinator election failed in the registry.
    #[error("coordinator election failed: {0}")]
    Election(String),
    /// The job journal is missing, unreadable or inconsistent.
    #[error("job journal: {0}")]
    Journal(String),
    /// This many coordinators died in a row without finishing a task.
    #[error(
        "{0} coordinators died without making progress, so the job may be crashing them; \
         check the worker logs"
    )]
    Lost(usize),
    /// The journal was written by a release that this one cannot resume.
    #[error(
        "the job journal was written by another release, so only workers of that release can \
         resume the job: {0}"
    )]
    Release(String),
    /// Replaying the journal produced different effects than the original run.
    #[error(
        "job journal replay diverged at entry {entry} ({event}), so the job is stopping; the \
         cause is a different program version or a bug"
    )]
    Diverged {
        /// 1-based index of the entry.
        entry: u64,
        /// The event in that entry.
        event: String,
    },
    /// A standby reported a replay error.
    #[error("standby {place}: {reason}")]
    Standby {
        /// Address of the standby.
        place: String,
        /// The reported error.
        reason: String,
    },
    /// An error returned by one of the job's own functions.
    #[error("{0}")]
    Job(String),
    /// Map output is corrupt or cannot be decoded.
    #[error("corrupt map output: {0}")]
    Damaged(&'static str),
}

impl Error {
    /// Whether the error comes from the framework rather than from the job's functions or records.
    pub(crate) fn is_framework_error(&self) -> bool {
        !matches!(self, Self::Job(_) | Self::Damaged(_))
    }

    /// The index of the record or key group on which an attempt failed, if known.
    pub(crate) fn record(&self) -> Option<u64> {
        match self {
            Self::Record { number, .. } | Self::Group { number, .. } => Some(*number),
            Self::Split { number, .. } => *number,
            _ => None,
        }
    }

    pub(crate) fn files(what: impl Into<String>, error: fs::Error) -> Self {
        Self::Files { what: display(&what.into()), error }
    }

    pub(crate) fn disk(what: impl Into<String>, error: std::io::Error) -> Self {
        Self::Disk { what: what.into(), error }
    }
}
