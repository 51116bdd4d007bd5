//! Shows operators what a cluster is doing: the health verdict, live rates, the HTTP endpoints for
//! Prometheus and probes, and the dashboard.
//!
//! Every role produces a [`Report`]. Servers send theirs on request, over their usual listener
//! ([`rpc`]), and mounts with their lease renewals ([`ClientReport`]). A [`Source`] fetches them
//! together with the [`ClusterState`], from which everything else is computed.

mod checks;
mod cluster;
mod conditions;
mod dashboard;
mod event;
mod finding;
pub mod format;
pub mod fuzz;
mod health;
mod history;
mod http;
mod load;
mod probes;
mod proto;
pub mod quota_rpc;
mod report;
pub mod rpc;
mod sampler;
mod source;
mod tasks;
mod tracker;
mod tree_usage;
mod usage;
mod usage_cache;
mod warning;

pub use cluster::{
    ClusterState, ContendedFile, Job, Repair, Server, Session, SessionState, Storage, Volume,
};
pub use conditions::{BackupAge, Conditions, JournalLoss, Machine, MissingDisk};
pub use dashboard::{Access, Dashboard, Identity};
pub use event::{Announcement, Ending, Event, Fault, MAX_SUBJECT_BYTES};
pub use finding::{BackupFault, DiskFault, Finding, Lag, PathFault};
pub use health::assessment::{Assessment, Incident, receipts};
pub use health::{Health, Problem, Verdict};
pub use http::HttpServer;
pub use load::Load;
pub use probes::Probes;
pub use report::{ClientReport, Peer, Report, Reporter, Role};
pub use sampler::{Overview, Process, Sampler};
pub use source::Source;
pub use source::Submission;
pub use tasks::{Limitation, TaskState, Tasks};
pub use tracker::{Look, Sightings, Situation, Tracker};
pub use tree_usage::{Share, TreeUsage};
pub use usage::{QuotaUsage, Usage, VolumeUsage};
pub use warning::{Margin, Warning};
