//! The cluster harness.

pub(crate) mod cluster;
