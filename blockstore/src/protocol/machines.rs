//! What the supervisor of a machine reports to the map's leader, and what it learns in return. A
//! server that does not start cannot report that itself.

use crate::ids::ServerId;

/// A supervisor's periodic report.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MachineReport {
    /// The node number of the machine.
    pub machine: u64,
    /// A random id of the supervisor, which tells a machine from its clone.
    pub process: u128,
    /// Where the supervisor runs, for operators.
    pub address: String,
    /// The machine's block servers.
    pub servers: Vec<ServerId>,
    /// The servers of any role that do not stay running.
    pub failures: Vec<ServerFailure>,
}

/// A server that its supervisor keeps restarting, or has given up on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerFailure {
    /// The node number of its machine.
    pub machine: u64,
    /// The role and the number, such as `block 302`.
    pub name: String,
    /// The number, if this is a block server.
    pub server: Option<ServerId>,
    /// Why its last process ended.
    pub error: String,
    /// The supervisor will start it again.
    pub is_restarted: bool,
}

/// The leader's answer to a [`MachineReport`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MachineStatus {
    /// The machine is in maintenance.
    pub in_maintenance: bool,
    /// Those of the reported block servers that were removed for good.
    pub removed: Vec<ServerId>,
}

/// A process that was refused, because it runs on a copy of a running block server's directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RefusedClone {
    /// The number of the block server.
    pub server: ServerId,
    /// Where the copy runs.
    pub address: String,
}
