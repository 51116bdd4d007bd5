//! Turns MapReduce jobs into a binary that submits them and runs their tasks; see [`main!`].
//!
//! The crate reaches a volume through [`client::Client`], and needs neither RocksDB nor FUSE. The
//! `plumeria` binary uses the hidden modules for its own jobs and workers.

#[doc(hidden)]
pub mod fuzz;
#[doc(hidden)]
pub mod options;
#[doc(hidden)]
pub mod paths;
mod program;
mod proxy;
#[doc(hidden)]
pub mod proxy_server;
#[doc(hidden)]
pub mod query;
#[doc(hidden)]
pub mod report;
#[doc(hidden)]
pub mod run;
#[doc(hidden)]
pub mod submit;
#[doc(hidden)]
pub mod worker;
#[doc(hidden)]
pub mod workers;

pub use mapreduce::{self, JobRegistry};
pub use program::main;
