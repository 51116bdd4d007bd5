//! Write-back: writes dirty file pages to their extents and flushes them. Only then do the new
//! extents and sizes enter the inodes, so the journal never refers to data that is not durable.
//!
//! A `job` covers many files. It makes a `plan` for each, with extents from `reserve`, and sends
//! the writes through the `pipeline`. `backpressure` makes writers wait for it.

mod backpressure;
pub(crate) mod extent_pool;
mod inline;
mod intents;
mod job;
mod pipeline;
pub(crate) mod plan;
mod reserve;
