//! The messages with which a block server asks whether it may start on an empty directory.
//!
//! A disk that is not mounted looks like a new one. The server's side is `server::disk_check`, and
//! the leader's side `map::service::disks`.

use crate::ids::ServerId;

/// What a block server does if its directory is empty or missing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EmptyDiskPolicy {
    /// Takes the directory for a new disk, unless the old one may hold the only copy of anything.
    ReplaceIfSafe,
    /// Waits for the disk or for an operator's consent, unless the server has never registered.
    WaitIfUsed,
    /// Waits for the disk or for an operator's consent, because the disk is known to be formatted.
    Wait,
}

/// A block server's report of a directory that it does not recognize as its own.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DiskReport {
    /// The server.
    pub server: ServerId,
    /// A random id of the process. An operator's consent applies to one process.
    pub process: u128,
    /// The id of a directory that is formatted but has recorded no volume map.
    pub directory: Option<u128>,
    /// The server's policy.
    pub policy: EmptyDiskPolicy,
    /// What the server has found, such as `/mnt/disk1 is empty`.
    pub found: String,
}

/// The map's answer to a [`DiskReport`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DiskVerdict {
    /// The server may format the directory if necessary, and register.
    Start,
    /// The server must leave the directory alone and ask again. The text says why.
    Wait(String),
}

impl DiskVerdict {
    /// The verdict for a server that may replace its disk only with an operator's consent.
    pub(crate) fn needs_consent(server: ServerId) -> Self {
        Self::Wait(format!(
            "if the disk is lost for good, mount an empty one and run `plumeria disk replace \
             {server}`"
        ))
    }

    /// The verdict for a server whose old disk may hold the only copy of something.
    pub(crate) fn at_risk(risk: &str) -> Self {
        Self::Wait(format!("the disk cannot be replaced now, because {risk}"))
    }
}

/// A block server that waits for its disk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WaitingServer {
    /// The server.
    pub server: ServerId,
    /// See [`DiskReport::found`].
    pub found: String,
    /// What would be lost if the disk were replaced now.
    pub risk: Option<String>,
}
