//! Turns MapReduce jobs into a binary that submits them and runs their tasks; see [`main!`].
//!
//! The crate reaches a volume through [`client::Client`], and needs neither RocksDB nor FUSE. The
//! `plumeria` binary uses the hidden modules for its own jobs and workers.

pub mod fuzz;
pub mod options;
pub mod paths;
mod program;
mod proxy;
pub mod proxy_server;
pub mod query;
pub mod report;
pub mod run;
pub mod submit;
pub mod worker;
pub mod workers;

pub use mapreduce::{self, JobRegistry};
pub use program::main;
