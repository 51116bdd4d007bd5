//! Types shared by submitters, coordinators and workers: job specs, status reports, the worker RPC
//! service and its client, the coordinator election and the job history.

mod client;
pub(crate) mod cluster;
pub(crate) mod election;
pub(crate) mod history;
pub(crate) mod markers;
pub(crate) mod options;
pub(crate) mod peers;
pub(crate) mod progress;
pub(crate) mod query;
pub(crate) mod service;
pub(crate) mod spec;
pub(crate) mod streaming;
pub(crate) mod submitter;
pub(crate) mod task;
