//! What `fs` promises, tested through its public interface, in one program: each that links the room takes
//! longer to build than all of its tests to run. What a module shows is told in its own first lines.
#![expect(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "tests drive the real machine, and may panic"
)]

mod advisory;
mod ahead;
mod cap;
mod coherence;
mod common;
mod durability;
mod format;
mod fsck;
mod full;
mod handover;
mod holes;
mod leftovers;
mod operations;
mod posix;
mod pushes;
mod recovery;
mod rejoin;
