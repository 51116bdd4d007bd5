//! The parts of backups that only Plumeria's own crates use.

pub use super::{
    create::run::{Run, Site},
    descent::LastBackup,
    record::{Chore, Recorder},
    restore::run::run as restore,
};
