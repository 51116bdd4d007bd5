//! Hadoop Streaming compatibility, one test per rule, with real programs and local files.

mod command;
mod failures;
mod harness;
mod input;
mod lab;
mod like_a_pipe;
mod oracle;
mod output;
mod programs;
mod sorting;
