//! Write-back.

pub(crate) mod backpressure;
pub(crate) mod job;
mod pipeline;
pub(crate) mod reserve;
