//! What needs an operator's attention, in addition to the state of the servers and the volume.

use std::collections::{BTreeMap, BTreeSet};

use metrics::{Snapshot, catalog};

use crate::{
    cluster::{ClusterState, Server},
    event::Event,
    finding::Finding,
    report::Role,
    warning::{Margin, Warning},
};

/// The conditions that are observed together with a [`ClusterState`].
#[derive(Clone, Debug, Default)]
pub struct Conditions {
    /// The CLUSTER argument for the commands in remedies, quoted for a shell.
    pub cluster_argument: Option<String>,
    /// The block servers that wait for their disks.
    pub missing_disks: Vec<MissingDisk>,
    /// The coordinators that wait for their disks, each with the reason and the remedy that it reports.
    pub waiting_coordinators: BTreeMap<u64, String>,
    /// The recoveries that wait for a consent, and the accepted losses that are not acknowledged.
    pub journal_losses: Vec<JournalLoss>,
    /// The coordinators that run without their state, and so do not vote.
    pub empty_coordinators: BTreeSet<u64>,
    /// The machines of a secured cluster.
    pub machines: Vec<Machine>,
    /// Whether weights that follow the disks' sizes would make more space usable.
    pub reweighting_helps: bool,
    /// The last good backup of each volume that has ever had one attempted.
    pub backups: BTreeMap<String, BackupAge>,
    /// The backup that each volume holds which follows a repository.
    pub standbys: BTreeMap<String, BackupAge>,
    /// All other faults.
    pub findings: Vec<Finding>,
    /// The failures that the cluster can still survive.
    pub margin: Option<Margin>,
    /// The warnings that the state does not show.
    pub warnings: Vec<Warning>,
    /// Why the handshakes with these servers fail, if a clock may be the cause.
    pub clock_refusals: BTreeMap<(Role, u64), String>,
    /// The refusals of the servers whose release is too old or too new for this process.
    pub distant_releases: BTreeMap<(Role, u64), String>,
    /// The servers that were asked, and have not answered.
    pub unanswered: BTreeSet<(Role, u64)>,
    /// The subjects that the state does not show, such as the records of backups.
    pub seen_subjects: BTreeSet<String>,
    /// The device of the fast half of each block server that has one.
    pub fast_devices: BTreeMap<u64, u64>,
    /// Some records were unreadable.
    pub lacks_records: bool,
    /// When the overdue certificates expire, by the subjects of their problems.
    pub certificate_expiries: BTreeMap<String, i64>,
    /// The beginnings of the recorded problems that have not ended.
    pub open: Vec<Event>,
    /// What operators have acknowledged.
    pub receipts: Vec<String>,
    /// The time of the observation, in seconds since 1970.
    pub time: i64,
}

/// The age of a volume's last good backup.
#[derive(Clone, Copy, Debug)]
pub struct BackupAge {
    seconds: u64,
    max_seconds: Option<u64>,
}

impl BackupAge {
    /// `max_seconds` is the age from which the operator wants the backup reported.
    #[must_use]
    pub const fn new(seconds: u64, max_seconds: Option<u64>) -> Self {
        Self { seconds, max_seconds }
    }
}

/// A node of a secured cluster.
#[derive(Clone, Debug)]
pub struct Machine {
    /// The node's number.
    pub node: u64,
    /// Its name.
    pub name: String,
    /// The roles and numbers of the servers that its `plumeria run` starts.
    pub servers: Vec<(Role, u64)>,
}

impl Machine {
    /// Describes node number `node`.
    #[must_use]
    pub const fn new(node: u64, name: String, servers: Vec<(Role, u64)>) -> Self {
        Self { node, name, servers }
    }

    /// Whether `server` runs on this machine.
    #[must_use]
    pub fn has(&self, server: &Server) -> bool {
        self.servers.contains(&(server.role, server.node))
    }
}

/// A block server that waits because its disk is empty or missing.
#[derive(Clone, Debug)]
pub struct MissingDisk {
    /// The server's number.
    pub node: u64,
    /// What the server has found, such as `/mnt/disk1 is empty`.
    pub found: String,
    /// What would be lost if the disk were replaced now.
    pub risk: Option<String>,
}

impl MissingDisk {
    /// Describes the disk of block server `node`.
    #[must_use]
    pub const fn new(node: u64, found: String, risk: Option<String>) -> Self {
        Self { node, found, risk }
    }
}

/// A dead session whose last syncs may be only on block servers that are down or lost.
#[derive(Clone, Debug)]
pub struct JournalLoss {
    /// The session ID.
    pub session: u64,
    /// The name of its volume.
    pub volume: String,
    /// The numbers of those block servers.
    pub servers: Vec<u64>,
    /// When an operator accepted the loss, as text. Until then the recovery waits.
    pub accepted_at: Option<String>,
}

impl JournalLoss {
    /// Describes the loss of `session`.
    #[must_use]
    pub const fn new(
        session: u64,
        volume: String,
        servers: Vec<u64>,
        accepted_at: Option<String>,
    ) -> Self {
        Self { session, volume, servers, accepted_at }
    }
}

impl Conditions {
    /// The CLUSTER argument, or a placeholder for it.
    pub(crate) fn cluster(&self) -> &str {
        self.cluster_argument.as_deref().unwrap_or("CLUSTER")
    }

    pub(crate) fn machine_of(&self, server: &Server) -> Option<&Machine> {
        self.machines.iter().find(|machine| machine.has(server))
    }

    /// The name of the machine of `server`, or else the host in its address.
    #[must_use]
    pub fn place_of(&self, server: &Server) -> String {
        self.machine_of(server).map_or(server.host(), |machine| &machine.name).to_owned()
    }

    /// Whether `server` is up, and has answered.
    #[must_use]
    pub fn answers(&self, server: &Server) -> bool {
        server.up && !self.unanswered.contains(&(server.role, server.node))
    }

    pub(crate) fn is_acknowledged(&self, receipt: &String) -> bool {
        self.receipts.contains(receipt)
    }

    /// The refusal of `server`, or of another one on its machine.
    pub(crate) fn clock_refusal(&self, server: &Server) -> Option<&String> {
        let others = self.machine_of(server).into_iter().flat_map(|it| it.servers.iter().copied());
        [(server.role, server.node)]
            .into_iter()
            .chain(others)
            .find_map(|it| self.clock_refusals.get(&it))
    }

    pub(crate) fn machine_name(&self, node: u64) -> String {
        let machine = self.machines.iter().find(|machine| machine.node == node);
        machine.map_or_else(|| format!("node {node}"), |machine| machine.name.clone())
    }

    pub(crate) fn missing_disk(&self, node: u64) -> Option<&MissingDisk> {
        self.missing_disks.iter().find(|disk| disk.node == node)
    }

    pub(crate) fn collect_metrics(&self, cluster: &ClusterState, into: &mut Snapshot) {
        for server in cluster.servers_of(Role::Coordinator) {
            let is_missing = self.waiting_coordinators.contains_key(&server.node);
            let node = server.node.to_string();
            into.set_labeled(&catalog::COORDINATOR_DISK_MISSING, &node, is_missing.into());
        }
        if cluster.is_leaderless {
            return;
        }
        for (ages, age_metric, limit_metric) in [
            (&self.backups, &catalog::BACKUP_AGE, &catalog::BACKUP_MAX_AGE),
            (&self.standbys, &catalog::STANDBY_AGE, &catalog::STANDBY_MAX_AGE),
        ] {
            for (volume, age) in ages {
                into.set_labeled(age_metric, volume, age.seconds);
                if let Some(limit) = age.max_seconds {
                    into.set_labeled(limit_metric, volume, limit);
                }
            }
        }
        for (state, is_accepted) in [("blocked", false), ("accepted", true)] {
            let losses =
                self.journal_losses.iter().filter(|it| it.accepted_at.is_some() == is_accepted);
            into.set_labeled(&catalog::JOURNAL_LOSSES, state, losses.count() as u64);
        }
        for server in cluster.servers_of(Role::Block) {
            let (node, is_missing) = (server.node, self.missing_disk(server.node).is_some());
            into.set_labeled(&catalog::DISK_MISSING, &node.to_string(), is_missing.into());
        }
    }
}
