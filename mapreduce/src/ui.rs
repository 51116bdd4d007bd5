//! The read-only status page of a job.

mod html;
pub(crate) mod pages;
pub(crate) mod server;
