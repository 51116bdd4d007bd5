//! Hadoop Streaming compatibility, one test per rule, with real programs and local files.
#![expect(clippy::unwrap_used, reason = "tests")]
#![expect(clippy::disallowed_methods, reason = "the tests inspect files directly")]

mod command;
mod failures;
mod harness;
mod input;
mod lab;
mod oracle;
mod output;
mod programs;
mod sorting;
