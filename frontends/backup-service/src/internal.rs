//! Backups and restores without signals, and the cluster's records of them. These items are for
//! Plumeria's own crates, and no part of the API.

pub use super::{
    create::run::{Run, Site},
    losses::{LossyRestore, losses_in},
    record::{Found, Known, Recorder},
    restore::run::run as restore,
};
pub use crate::backup_record::{Chore, LastBackup};
