//! Whole jobs with real workers, in this process and over sockets: what they make, also when a worker or the coordinator
//! is lost.
#![expect(clippy::unwrap_used, reason = "tests")]

mod concurrency;
mod election;
mod errors;
mod failover;
mod harness;
mod history;
mod links;
mod locality;
mod memory;
mod outage;
mod output_conflict;
mod sharing;
mod slow_start;
mod user;
mod wordcount;
