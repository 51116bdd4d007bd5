//! Tests whether a program's files survive crashes of a scratch cluster (`docs/reference/crash-test.md`).
//!
//! ```text
//! plumeria crash-test            waits, and takes the user's signals
//!  `- guard                      runs the rounds; cleans up when its standard input ends
//!      |- plumeria dev           the servers, and a spare mount
//!      |- plumeria mount         one for each workload, and then one for the check
//!      |- faulty disks           only for a power loss
//!      `- the user's commands
//! ```
//!
//! The guard adopts all orphans, so the processes of a test are exactly its descendants. It leaves the files of
//! the mounts to its children, because a frozen mount would keep it from cleaning up.
//!
//! Only `plumeria` uses this crate.
#![doc(hidden)]
#![expect(clippy::disallowed_methods, reason = "this crate drives real processes and files")]

mod children;
mod cluster;
mod disks;
mod guard;
pub mod helpers;
mod options;
mod plan;
mod round;
mod scratch;
mod verdict;
mod workloads;

pub use guard::{Event, Report, run, supervise};
pub use options::{Commands, Options};
pub use plan::{Crash, Fault, Point};
pub use round::Round;
pub use verdict::Verdict;
