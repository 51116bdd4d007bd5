//! MapReduce on the Plumeria file system, following Dean and Ghemawat (OSDI'04).
//!
//! A job has one map task per input split and one reduce task per key partition. Workers read input
//! through the `fs` library, keep map output on their local disks, serve it to the reducers, and
//! write results to temporary files that are renamed on commit. The submitting process is the first
//! coordinator. The coordinator drives a pure scheduler and journals every event, so a standby
//! worker can replay the journal and take over.
//!
//! Each layer imports only from the layers listed before it:
//!
//! 1. `data`: file access, input splits, shuffle formats and counters.
//! 2. `api`: the typed interface for job authors.
//! 3. `protocol`: job specs, status reports, worker RPCs, the election and the job history.
//! 4. `worker`: runs task attempts.
//! 5. `coordinator`: scheduling, the journal, output commit and failover.
//! 6. `builtin`: the jobs that ship with Plumeria.
//! 7. `ui`: the status page.
//!
//! All layers may use `error`, `bug` and the generated `proto`. `assembly` wires workers and
//! coordinators together.

mod api;
mod assembly;
pub mod bug;
mod builtin;
mod coordinator;
mod data;
mod error;
pub mod fuzz;
mod protocol;
mod ui;
mod worker;

/// Generated gRPC types.
#[allow(
    missing_docs,
    unreachable_pub,
    unused_qualifications,
    dead_code,
    clippy::all,
    clippy::wildcard_imports,
    clippy::allow_attributes_without_reason,
    clippy::needless_pass_by_value,
    reason = "generated code"
)]
mod proto {
    tonic::include_proto!("plumeria.mapreduce");
}

pub use api::{
    Combiner, Datum, Delimited, Emitter, Fixed, IdentityReducer, InputFormat, Job, JobBuilder,
    JobFactory, JobRegistry, Key, KeyValueLines, Lines, Mapper, NextValue, OutputFormat,
    Partitioner, Raw, Record, Reducer, Scratch, SumReducer, Text, TextLines, Values, WholeFile,
};
pub use assembly::{check_local_workers, run_local, start_local_workers};
pub use coordinator::{
    job::{Submission, Summary, Watch, WorkerSet, run, run_with_discovery, upload_path},
    output::Upload,
};
pub use data::input::{
    glob::{alternatives as glob_alternatives, matches as glob_matches},
    links::Mounts,
};
pub use data::{
    codec::Codec,
    counters::Counters,
    files::{DirEntry, Files, Stat, User, local::LocalFiles},
    input::record::RecordFormat,
};
pub use error::Error;
pub use protocol::query::{
    ListedJob, find_job, find_running_job, finished_jobs, prompt_workers, running_jobs,
};
pub use protocol::{
    cluster::Cluster,
    election::{Candidacy, Election, Orphan, Term, VolumeElection},
    options::{FileToShip, Options, USAGE as STREAMING_USAGE, parse as streaming_options},
    peers::{Peers, WorkerAddress},
    progress::{
        Attempt, EXCLUDED_WORKER_REASON, Failure, JobStatus, LostWorker, Phase, Progress, Skip,
    },
    query::{JobInfo, Log, find, history, jobs, kill, logs},
    spec::{JobSpec, Program, Shuffle, weight},
    streaming::{ShippedFile, Streaming, pack::pack_directory},
};
pub use ui::{pages::JobPages, server::StatusPage};
pub use worker::{
    Config, Worker,
    options::{TaskUser, WorkerOptions},
    rules::rules,
    server::{Server, server},
};
