//! Integration tests with Raft-replicated coordinators and real clerks.
#![expect(clippy::disallowed_methods, reason = "tests use real time and sockets")]
#![expect(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod groups;
mod harness;
mod locks;
mod registry;
