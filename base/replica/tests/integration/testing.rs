//! Test doubles and the cluster harness.

pub(crate) mod cluster;
pub(crate) mod faulty_disk;
pub(crate) mod power_disk;
