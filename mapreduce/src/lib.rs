//! The `mapreduce` room: jobs over files of the file system, as the MapReduce paper describes them.
//!
//! A job is cut in map tasks by pieces of its input and in reduce tasks by partitions of its keys. Workers run
//! them: they read through the file-system library, keep map output on local disk, hand it to the reducers and
//! write the result under temporary names that are renamed when whole. A coordinator, at first
//! the process that submits the job, schedules by a pure machine and runs again what failed; it journals all that the
//! machine is told, and a worker that replays the journal takes its place when it is lost.
//!
//! It knows no locks' internals, no Raft, no FUSE and nothing of how blocks are kept.

mod api;
pub mod bug;
mod builtin;
mod compat;
mod coordinator;
mod data;
mod error;
mod local;
mod protocol;
mod ui;
mod worker;

/// The generated language of the wire.
#[allow(
    missing_docs,
    unreachable_pub,
    unused_qualifications,
    dead_code,
    clippy::all,
    clippy::wildcard_imports,
    clippy::allow_attributes_without_reason,
    clippy::needless_pass_by_value,
    clippy::too_many_lines,
    reason = "generated code is not held to the house rules"
)]
mod proto {
    tonic::include_proto!("plumeria.mapreduce");
}

pub use api::{
    Combiner, Datum, Delimited, Emitter, Fixed, IdentityReducer, InputFormat, Job, JobBuilder,
    JobFactory, JobRegistry, Key, KeyValueLines, Lines, Mapper, NextValue, OutputFormat,
    Partitioner, Raw, Record, Reducer, Scratch, SumReducer, Text, TextLines, Values, WholeFile,
};
pub use coordinator::job::{
    Cluster, Submission, Summary, Upload, Watch, WorkerSet, run, upload_path,
};
pub use data::counters::Counters;
pub use data::files::{DirEntry, Files, Stat, User};
pub use data::input::record::RecordFormat;
pub use error::Error;
pub use local::{LocalFiles, check_local_workers, run_local, start_local_workers};
pub use protocol::election::{Candidacy, Election, Orphan, Term};
pub use protocol::peers::{Peers, WorkerAddress};
pub use protocol::progress::{
    Attempt, EXCLUDED_WORKER_REASON, Failure, JobStatus, LostWorker, Phase, Progress, Skip,
};
pub use protocol::query::{JobInfo, Log, find, history, jobs, kill, logs};
pub use protocol::service::{Server, server};
pub use protocol::spec::{JobSpec, Program, Shuffle, weight};
pub use protocol::streaming::{
    ShippedFile, Streaming,
    options::{FileToShip, Options, parse as streaming_options},
};
pub use ui::server::StatusPage;
pub use worker::{Config, Worker};

#[doc(hidden)]
#[allow(deprecated, reason = "re-exports the deprecated aliases")]
pub use compat::*;
