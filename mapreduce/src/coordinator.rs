//! The coordinator of a job: schedules tasks on workers, journals every scheduler event, commits
//! the output, and fails over to a standby.

pub(crate) mod failover;
pub(crate) mod job;
pub(crate) mod journal;
mod locality;
mod machine;
pub(crate) mod output;
mod sample;
mod scheduler;
