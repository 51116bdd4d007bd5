//! Tests of `raft` through its public interface.

mod arbitrary_events;
mod codec;
mod faulty_followers;
mod scripts;
mod stale_round;
