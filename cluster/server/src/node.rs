//! A machine of a secured cluster: setting up its node directory, and running its servers.

pub mod servers;
pub mod setup;
