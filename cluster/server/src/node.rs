//! A machine of a secured cluster: its node directory, its servers and disks, and its removal.

pub mod removal;
pub mod replace_disk;
pub mod servers;
pub mod setup;
