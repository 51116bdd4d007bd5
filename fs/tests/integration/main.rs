//! What `fs` promises, tested through its public interface, in one program: each that links the room takes
//! longer to build than all of its tests to run. What a module shows is told in its own first lines.
#![expect(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "tests drive the real machine, and may panic"
)]

mod advisory;
mod prefetch;
mod cache_limit;
mod coherence;
mod common;
mod durability;
mod format;
mod fsck;
mod disk_full;
mod handover;
mod holes;
mod failures;
mod operations;
mod posix;
mod slow_commit;
mod recovery;
mod reconnect;
