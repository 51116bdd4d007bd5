//! End-to-end job tests with real workers, in process and over sockets, including worker and
//! coordinator failures.

mod changed_input;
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
