//! Tests of `mapreduce` through its public interface.
#![expect(clippy::unwrap_used, reason = "tests")]
#![expect(clippy::disallowed_methods, reason = "the tests inspect files directly")]

mod api;
mod jobs;
mod streaming;
