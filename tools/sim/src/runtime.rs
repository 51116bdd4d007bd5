//! The deterministic environment that all simulation targets share.

pub mod disk;
pub(crate) mod error;
pub(crate) mod event_queue;
pub mod executor;
pub(crate) mod fake_consensus;
pub mod rng;
pub(crate) mod simulation;
