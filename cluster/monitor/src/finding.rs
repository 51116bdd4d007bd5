//! The faults that the observer finds by asking processes and by comparing their answers.

use crate::report::Role;

/// A fault that the [`crate::ClusterState`] does not show. Times are text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Finding {
    /// A Raft group has no leader, although others have.
    NoLeader {
        /// The group's name.
        group: String,
    },
    /// A coordinator is no voter in some Raft group, although the cluster was set up with it.
    CoordinatorMissing {
        /// Its number.
        node: u64,
        /// Where it answers; `None` if it does not.
        address: Option<String>,
    },
    /// The removal of a machine has left two coordinators, which tolerate no failure.
    CoordinatorNotReplaced,
    /// A member answers, but does not follow its leader.
    CoordinatorLagging {
        /// Its number.
        node: u64,
        /// The first Raft group that is affected.
        group: String,
        /// How it lags.
        lag: Lag,
        /// Where it answers, if the leader calls it at another address.
        moved_to: Option<String>,
        /// A voter that is up to date, and does not lead the group.
        successor: Option<u64>,
    },
    /// A block server has a lease, but does not answer this machine.
    Unreachable {
        /// Its number.
        node: u64,
        /// The error.
        error: String,
    },
    /// A supervisor cannot keep a server running.
    Restarting {
        /// The number of the machine.
        machine: u64,
        /// The server's role and number, such as `block 302`.
        name: String,
        /// The number, if it is a block server.
        block_server: Option<u64>,
        /// The last error.
        error: String,
        /// Whether the supervisor still tries.
        is_retried: bool,
    },
    /// A copy of a running block server is refused.
    Clone {
        /// The server's number.
        node: u64,
        /// Where the copy calls from.
        address: String,
    },
    /// A block server runs on an old image of its disk, and is kept out of service.
    RolledBack {
        /// The server's number.
        node: u64,
        /// The number of its groups that no running server has.
        unavailable_groups: u64,
        /// The servers that have newer copies of those groups.
        awaited: Vec<u64>,
    },
    /// An operator has taken a machine out of service.
    Maintenance {
        /// The number of the machine.
        machine: u64,
        /// When its data begins to be copied to other machines.
        until: String,
    },
    /// A scrub has found blocks without an intact copy.
    BlocksLost {
        /// The block server.
        node: u64,
        /// The number of blocks.
        blocks: u64,
    },
    /// Reads have found damage that no other replica could repair, and no scrub has followed.
    UnrepairedReads {
        /// The block server.
        node: u64,
    },
    /// A machine that runs a server or a mount has not renewed its certificate in time.
    CertificateExpiring {
        /// The number of the machine, if it is known.
        machine: Option<u64>,
        /// One of its processes.
        process: String,
        /// When the certificate expires.
        expires_at: String,
    },
    /// The CA is near its end.
    CaExpiring {
        /// When it expires.
        expires_at: String,
    },
    /// A replacement of the CA waits for a machine that runs.
    CaReplacementStalled {
        /// The number of the machine.
        machine: u64,
    },
    /// A scheduled snapshot is overdue.
    ScheduleStopped {
        /// The name of the volume.
        volume: String,
        /// `hourly`, `daily` or `weekly`.
        period: &'static str,
        /// Why the last attempt has failed; `None` if no client has tried.
        failure: Option<String>,
    },
    /// The last good backup in a repository is older than the operator has allowed.
    BackupOverdue {
        /// The name of the volume.
        volume: String,
        /// The repository's path or URL.
        repository: String,
        /// The name of its record in the registry.
        repository_id: String,
        /// The age of the backup, or of the first attempt if none has finished.
        age_seconds: u64,
    },
    /// A repository or a standby needs attention.
    Backups {
        /// The name of the volume.
        volume: String,
        /// The repository's path or URL.
        repository: String,
        /// The name of its record in the registry.
        repository_id: String,
        /// What is wrong.
        fault: BackupFault,
    },
    /// An S3 gateway runs, but cannot serve.
    GatewayFailed {
        /// The host and the URL.
        name: String,
        /// The cause.
        reason: String,
    },
    /// A mount's calls fail until it is replaced.
    MountFailed {
        /// The host and the mount point.
        name: String,
        /// The cause.
        reason: String,
    },
    /// The calls of a mount or an S3 gateway make no progress.
    MountWaiting {
        /// What it is and where, such as `the mount host1:/mnt`.
        client: String,
        /// What it waits for.
        cause: String,
    },
    /// Pods have volumes that do not work, or have lost changes.
    AbnormalVolumes {
        /// The CSI driver that reports them, and where it runs.
        driver: String,
        /// How many there are.
        count: u64,
    },
    /// The disk of a running server has a fault.
    Disk {
        /// The server's role.
        role: Role,
        /// Its number.
        node: u64,
        /// Its directory.
        directory: String,
        /// The fault.
        fault: DiskFault,
    },
    /// A repair or a drain waits, because its target has only the space that is kept for writers.
    RepairPaused {
        /// The number of the target.
        node: u64,
        /// Its free space.
        free_bytes: u64,
        /// The space that is kept.
        margin_bytes: u64,
        /// What remains to be copied to it.
        backlog_bytes: u64,
        /// The block servers whose drains wait.
        draining: Vec<u64>,
    },
    /// The network between two machines has a fault, although both run.
    Path {
        /// The machine or the process that calls.
        from: String,
        /// The addresses that it calls.
        to: Vec<String>,
        /// The fault.
        fault: PathFault,
    },
}

/// What is wrong with a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskFault {
    /// A sync has been in flight for this many seconds.
    Stalled(u64),
    /// Other programs have filled it, and the block server is out of its chains.
    Filled,
    /// It has lost files or synced writes, and no scrub has followed.
    Unverified,
    /// A coordinator has only this many bytes free.
    NearlyFull(u64),
    /// It has only this many inodes free.
    FewInodes(u64),
}

/// What is wrong with a network path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PathFault {
    /// It is broken or slow, and another server relays its connections.
    Relayed,
    /// It carries only small packets.
    LosesLargePackets,
    /// It is broken or slow, and has no detour.
    Stalled,
}

/// The way in which a coordinator lags.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lag {
    /// It has lost its state or is new, and does not vote until it has caught up.
    Rebuilding,
    /// It does not hear from the leader.
    NoLeader,
    /// It has not applied this many entries that were committed some seconds ago.
    Entries(u64),
}

/// What is wrong with the backups of a volume, besides their age.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupFault {
    /// This number of backups in the repository are damaged.
    Damaged(u64),
    /// The last prune has failed, or has not ended.
    PruneFailed,
    /// So has the last check.
    CheckFailed,
    /// So has the last restore into the volume, which is a standby.
    RestoreFailed,
    /// The volume is a standby, and its data is this many seconds old, which is more than allowed.
    StandbyOverdue(u64),
}
