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
    Combiner, Datum, Definition, Delimited, Each, Emitter, Fixed, InputFormat, Job, Key,
    KeyValueLines, Lines, Make, Mapper, NextValue, OutputFormat, Partitioner, Programs, Raw,
    Record, Reducer, Scratch, Text, TextLines, Total, Values, WholeFile,
};
pub use coordinator::job::{Cluster, Crew, Submission, Summary, Upload, Watch, run, upload_path};
pub use data::counters::Counters;
pub use data::files::{Files, Line, Stat, User};
pub use data::input::record::Rule;
pub use error::Error;
pub use local::{LocalFiles, crew, end_of_crew, run_local};
pub use protocol::election::{Ballots, Candidacy, Orphan, Term};
pub use protocol::peers::{Peers, Place};
pub use protocol::progress::{Attempt, Failure, Lost, Phase, Progress, SET_ASIDE, Skip, View};
pub use protocol::query::{Known, Log, find, history, jobs, kill, logs};
pub use protocol::service::{Server, server};
pub use protocol::spec::{JobSpec, Program, Shuffle, weight};
pub use protocol::streaming::{
    Shipped, Streaming,
    options::{Give, Options, parse as streaming_options},
};
pub use ui::server::Page;
pub use worker::{Config, Worker};
