//! A machine of a secured cluster: its node directory, its servers and disks, its maintenance and
//! its removal.

pub mod maintenance;
pub(crate) mod ownership;
pub mod removal;
pub mod replace_disk;
pub mod servers;
pub mod setup;
mod startup;
mod status_reports;
mod traded_disks;
