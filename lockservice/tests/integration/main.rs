//! Integration tests with Raft-replicated coordinators and real clerks.
#![expect(clippy::disallowed_methods, reason = "a test joins its own tasks")]
#![expect(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod groups;
mod harness;
mod locks;
mod registry;
