//! The commands and flags of `plumeria`. The doc comments in this module are the `--help` text.

pub(crate) mod backup;
pub(crate) mod check;
mod cluster_default;
pub(crate) mod crash_test;
pub(crate) mod csi;
pub(crate) mod disk;
pub(crate) mod files;
mod help;
mod legend;
mod manual;
pub(crate) mod monitor;
mod mount;
mod mr;
pub(crate) mod node;
mod parse;
pub(crate) mod quota;
mod recover;
#[cfg(test)]
mod reference_tests;
mod registry;
pub(crate) mod s3;
pub(crate) mod settings;
mod size;
pub(crate) mod snapshot;
pub(crate) mod volume;

use std::{path::PathBuf, time::Duration};

use clap::{ArgGroup, Args, Parser, Subcommand};
use console::args::{GlobalFlags, Role};

pub(crate) use self::manual::{Completions, Manpages};
use self::mount::MOUNT_OPTIONS;
pub(crate) use self::mount::{
    JobProxy, Mount, Placeholder, Reload, SyncMounts, Umount, UmountCall,
};
pub(crate) use self::mr::{Hadoop, Job, Mr};
pub(crate) use self::parse::{Invocation, command, parse};
pub(crate) use self::recover::{LossTarget, Recover, RollbackTarget};
pub(crate) use self::registry::{LockGuard, Registry, RegistryLock};

/// A distributed file system for Linux with coherent client-side caching.
///
/// To get started, run `plumeria dev DIR MOUNTPOINT`, which runs a whole cluster in one process on
/// one data directory. For several machines, start with `plumeria init`.
///
/// CLUSTER is the directory of either, a client configuration file, or a path inside a mount. It can
/// also be given as `--cluster CLUSTER`. The default is PLUMERIA_CLUSTER; else, unless the command
/// destroys data, the mount around the working directory, or this machine's node.
///
/// `ls` is also `list`, and `rm`, `remove` and `delete` are the same. PLUMERIA_LOG sets the log level
/// (default: info for daemons, otherwise warn).
///
/// Exit codes: 0 success, 1 failure, 2 usage error, 3 cluster unreachable, 4 damage found, 130
/// interrupted.
#[derive(Parser, Debug)]
#[command(name = "plumeria", version)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    pub(crate) command: Command,
    #[command(flatten)]
    pub(crate) global: GlobalFlags,
}

#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Run a whole cluster on one data directory and mount it.
    Dev(Dev),
    /// Stop the cluster that `plumeria dev` runs on a data directory.
    Stop(Stop),
    /// Create a cluster with TLS, with this machine as its first node.
    Init(node::Init),
    /// Add this machine to a cluster, with a token.
    Join(node::Join),
    /// Run and supervise the servers of a machine that `init` or `join` has set up.
    Run(node::RunNode),
    /// Create, list and revoke the tokens with which machines join.
    #[command(subcommand)]
    Token(node::TokenCommand),
    /// List, maintain, change, remove and revoke machines.
    #[command(subcommand)]
    Node(node::NodeCommand),
    /// List, add, replace and remove the disks of a machine while it serves.
    #[command(subcommand)]
    Disk(disk::DiskCommand),
    /// Show and renew certificates, or issue them without a running cluster.
    #[command(subcommand)]
    Cert(node::CertCommand),
    /// Run a coordinator, which replicates the lock service and the volume map.
    Coordinator(Role),
    /// Run a block server.
    Block(Role),
    /// Run a MapReduce worker.
    Worker(Role),
    /// Mount a cluster's file system.
    #[command(after_long_help = MOUNT_OPTIONS)]
    Mount(Mount),
    /// Replace a mount's daemon with the installed program, while programs keep running.
    ///
    /// Open files, mappings, working directories, locks and bind mounts continue, and calls wait for a
    /// moment. The new daemon keeps the options, and reads the configuration file again. If it cannot
    /// take over within --timeout, the old one goes on serving.
    Reload(Reload),
    /// Forward signals to the daemons that have replaced a foreground mount, and end with the last one.
    #[command(hide = true)]
    MountSupervisor,
    /// Write back cached changes, unmount, and wait for the mount's daemon to exit.
    Umount(Umount),
    /// Make the unmount system call for `plumeria umount`, which must be able to time out.
    #[command(hide = true)]
    UmountCall(UmountCall),
    /// Write back everything that a mount has cached, and report failures.
    ///
    /// Works on every mount, including those on which sync(1) has no effect. Exit codes: 0 written
    /// back, 1 failed, 2 not inside a mount, 3 no answer within --timeout.
    Sync(SyncMounts),
    /// Abort a mount's kernel connection when its daemon stops sending heartbeats to standard
    /// input. Started by the daemon.
    #[command(hide = true)]
    Watchdog(Watchdog),
    /// Cover a mount point, so that its directory is not used while the mount restarts. Run by the
    /// systemd unit.
    #[command(hide = true)]
    Placeholder(Placeholder),
    /// Run one job command for the user at the other end of standard input. Started by a mount.
    #[command(hide = true)]
    JobProxy(JobProxy),
    /// Run the program of `plumeria registry lock`, and end it if that command dies.
    #[command(hide = true)]
    LockGuard(LockGuard),
    /// Report a block server as gone when standard input ends. Started by the server.
    #[command(hide = true)]
    ExitWatcher(Role),
    /// Show the cluster's health, capacity, repairs, servers and mounts.
    #[command(after_long_help = legend::STATUS)]
    Status(monitor::Status),
    /// Check the cluster's health, for scripts and monitors.
    ///
    /// Exit codes: 0 healthy, 1 degraded, 3 unavailable. Waits at most 4s for a leader.
    Health(monitor::Health),
    /// Dismiss a warning that you have dealt with, such as one about a damaged disk.
    ///
    /// It returns if the same happens again. Problems that affect the verdict end only with their causes.
    Acknowledge(monitor::Acknowledge),
    /// Show what has happened: problems, elections, repairs, and changes by operators.
    Events(monitor::Events),
    /// Test the notifications that a node sends when a problem begins or ends.
    #[command(subcommand)]
    Notify(monitor::Notify),
    /// Show live rates and latencies of every mount and server.
    #[command(after_long_help = legend::TOP)]
    Top(monitor::Top),
    /// Serve the web dashboard, and the metrics of all roles for Prometheus.
    Dashboard(monitor::Dashboard),
    /// Show a file's extents, their replicas, and who holds its lock.
    Info(monitor::Info),
    /// Check this machine and a cluster, and write a support bundle.
    ///
    /// Changes nothing. Exits with 1 if a check finds an error, and with 0 after warnings.
    Doctor(monitor::Doctor),
    /// Measure the speed of a directory in about a minute.
    Bench(monitor::Bench),
    /// Test whether a program's files survive crashes, on a scratch cluster.
    ///
    /// Each round starts a new cluster, runs the workload in a mount, injects a fault, recovers, and runs
    /// the check in a new mount. The commands start in the mount's root. The first round has no fault.
    /// Without --run, a built-in workload tests Plumeria itself, in about two minutes.
    #[command(after_long_help = crash_test::AFTER_HELP)]
    CrashTest(crash_test::CrashTest),
    /// Run one of the small programs of `plumeria crash-test`.
    #[command(hide = true)]
    CrashTestHelper(crash_test::Helper),
    /// List, add, configure, drain, remove and scrub block servers.
    #[command(subcommand)]
    Server(ServerCommand),
    /// List, create, clone, delete and export volumes, or change the number of replicas.
    #[command(subcommand)]
    Volume(VolumeCommand),
    /// List the versions of a file in the snapshots, and the deleted entries of a directory.
    ///
    /// Needs no key, and has the rights of the user who runs it. A version of a directory ends when an
    /// entry is added, removed or renamed.
    Versions(files::Versions),
    /// Bring a deleted or overwritten file, or a whole tree, back from a snapshot.
    ///
    /// Needs no key, and has the rights of the user who runs it. An existing directory gets its missing
    /// entries back. A file appears only when it is whole, so an interrupted command can be repeated.
    Undelete(files::Undelete),
    /// Show the space of a tree by directory, user, group and age, and its largest files.
    ///
    /// The totals equal those of du. With the node's key, the command reads a hidden snapshot in bulk,
    /// which is much faster and takes no locks from writers. Directories that the user may not read
    /// are left out.
    Usage(files::Usage),
    /// Take, list, delete and schedule snapshots, or revert to one.
    #[command(subcommand)]
    Snapshot(snapshot::SnapshotCommand),
    /// Back up volumes to a directory or to S3, and mount, restore, verify and prune the backups.
    #[command(subcommand)]
    Backup(backup::BackupCommand),
    /// Serve a volume over S3, and manage the access keys.
    #[command(subcommand)]
    S3(s3::S3Command),
    /// Run the CSI driver, which provides volumes to Kubernetes.
    #[command(subcommand)]
    Csi(csi::CsiCommand),
    /// Limit the bytes and inodes of directory trees, and show their usage.
    #[command(subcommand)]
    Quota(quota::QuotaCommand),
    /// Check the file system for damage. Blocks writers while it runs.
    ///
    /// The volume may be mounted. The check takes shared locks, which forces every mount to write
    /// back its changes and makes writers wait until the check ends. It may replay the journal of a
    /// dead mount. With --snapshot, writers do not wait for it. It exits with 4 if it finds damage,
    /// and repairs only with --repair.
    Fsck(check::Fsck),
    /// Show and change the coordinators' Raft groups.
    #[command(subcommand)]
    Raft(Raft),
    /// Bring the cluster back after coordinators or journal replicas were lost for good.
    #[command(subcommand)]
    Recover(Recover),
    /// Show contended files, and held and awaited locks; or manage lock groups.
    #[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
    #[command(after_long_help = legend::LOCKS)]
    Locks(Locks),
    /// Show the lock service's sessions: mounts, workers and tools.
    #[command(after_long_help = legend::SESSIONS)]
    Sessions(Cluster),
    /// Print the release, and the wire and disk version.
    Version,
    /// Print a shell's completion script.
    Completions(Completions),
    /// Write the manual pages to a directory.
    Manpages(Manpages),
    /// Read, change and watch nodes of the registry, or run a program under a lock.
    #[command(subcommand)]
    Registry(Registry),
    /// Run and manage MapReduce jobs.
    #[command(subcommand)]
    Mr(Mr),
    /// Set up a stand-in for the `hadoop` command, with which mrjob runs on a cluster.
    #[command(subcommand)]
    Hadoop(Hadoop),
}

impl Command {
    /// Whether the command serves until it is stopped.
    pub(crate) const fn is_daemon(&self) -> bool {
        match self {
            Self::Dev(Dev { detach, .. }) | Self::Mount(Mount { detach, .. }) => !*detach,
            Self::Run(_) | Self::Coordinator(_) | Self::Block(_) | Self::Worker(_) => true,
            Self::Volume(VolumeCommand::Export(_)) | Self::S3(s3::S3Command::Serve(_)) => true,
            Self::Csi(_) => true,
            Self::Backup(backup::BackupCommand::Mount(mount)) => !mount.detach,
            _ => false,
        }
    }

    /// Whether the command can only fail on a stopped `dev` cluster. The others wait for it, start its
    /// servers themselves, or do not use it.
    pub(crate) const fn needs_running_cluster(&self) -> bool {
        match self {
            Self::Health(health) => !health.wait,
            Self::Fsck(fsck) => !fsck.repair,
            Self::Mount(mount) => !(mount.fake || mount.take_over || mount.of_dev),
            Self::Snapshot(it) => !matches!(it, snapshot::SnapshotCommand::Revert(_)),
            Self::Backup(it) => !matches!(it, backup::BackupCommand::Restore(_)),
            Self::Stop(_) | Self::Dashboard(_) | Self::Doctor(_) | Self::Csi(_) => false,
            Self::Token(_) | Self::Node(_) | Self::Disk(_) | Self::Cert(_) => false,
            Self::Notify(_) => false,
            Self::Mr(Mr::Run(_)) => false,
            _ => true,
        }
    }
}

#[derive(Args, Debug)]
pub(crate) struct Dev {
    /// Data directory, which holds all persistent state. Created if it does not exist.
    pub(crate) dir: PathBuf,
    /// Directory to mount on.
    pub(crate) mountpoint: PathBuf,
    /// Number of coordinators: 1, 3 or 5. Fixed when the data directory is created [default: 1].
    #[arg(long, value_name = "N")]
    pub(crate) coordinators: Option<u8>,
    /// Number of replicas of each block in a new data directory: 1, 2 or 3. Change it later with
    /// `plumeria volume replicas` [default: 3].
    #[arg(long, value_name = "N")]
    pub(crate) replicas: Option<u8>,
    /// Lease time: how long an unresponsive mount keeps its locks. At least 2s. Fixed when the data
    /// directory is created [default: 30s].
    #[arg(long, value_name = "D", value_parser = humantime::parse_duration)]
    pub(crate) lease: Option<Duration>,
    /// Number of lock shards, each a Raft group. Fixed when the data directory is created [default:
    /// 1].
    #[arg(long, value_name = "N")]
    pub(crate) lock_shards: Option<u32>,
    /// Run each role in its own process, with configuration files, pid files and logs in DIR/run.
    #[arg(long)]
    pub(crate) processes: bool,
    /// Run in the background and return once the mount is ready. Stop with `plumeria stop DIR`.
    #[arg(long)]
    pub(crate) detach: bool,
    /// Loopback address of the dashboard [default: 127.0.0.1:9470, or the next free port].
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) dashboard: Option<world::Address>,
    /// Serve no dashboard.
    #[arg(long, conflicts_with = "dashboard")]
    pub(crate) no_dashboard: bool,
    /// Also serve the files over S3 on a loopback address, and print a key [default: 127.0.0.1:9000,
    /// or the next free port].
    #[arg(long, value_name = "ADDRESS", require_equals = true)]
    pub(crate) s3: Option<Option<std::net::SocketAddr>>,
}

#[derive(Args, Debug)]
pub(crate) struct Locks {
    #[command(subcommand)]
    pub(crate) command: Option<LockGroups>,
    /// A node or data directory, a client configuration file, or a path inside a mount.
    #[arg(required = true)]
    pub(crate) cluster: Option<String>,
    /// List every lock by its number, instead of files by their paths.
    #[arg(long)]
    pub(crate) ranges: bool,
}

#[derive(Subcommand, Debug)]
pub(crate) enum LockGroups {
    /// Show the shard and the load of each lock group.
    #[command(after_long_help = legend::LOCK_GROUPS)]
    Groups(Cluster),
    /// Move a lock group to another shard without interrupting clients.
    Move(MoveGroup),
}

#[derive(Args, Debug)]
pub(crate) struct MoveGroup {
    #[command(flatten)]
    pub(crate) cluster: Cluster,
    /// Lock group to move, 0 to 99.
    pub(crate) group: u8,
    /// Destination shard.
    pub(crate) shard: u32,
}

#[derive(Args, Debug)]
pub(crate) struct Stop {
    /// The data directory, or a path inside a mount.
    pub(crate) cluster: PathBuf,
    /// Stop even if the cluster has other mounts. Their unwritten changes are lost.
    #[arg(long)]
    pub(crate) force: bool,
}

#[derive(Args, Debug)]
pub(crate) struct Watchdog {
    /// ID of the kernel connection, as listed in /sys/fs/fuse/connections.
    pub(crate) connection: u32,
    /// Client configuration file of the cluster to which a crash of the daemon is reported.
    pub(crate) config: Option<PathBuf>,
}

#[derive(Args, Debug)]
pub(crate) struct Cluster {
    /// A node or data directory, a client configuration file, or a path inside a mount.
    pub(crate) cluster: PathBuf,
}

#[derive(Subcommand, Debug)]
pub(crate) enum Raft {
    /// Show the members of each Raft group with their state and log position.
    #[command(after_long_help = legend::RAFT_STATUS)]
    Status(RaftGroup),
    /// Transfer leadership to another coordinator.
    Transfer(RaftNode),
    /// Add a coordinator to the Raft groups.
    ///
    /// The coordinator must be running with `joining = true` in its configuration. It becomes a
    /// voter once it has caught up.
    Add(RaftAdd),
    /// Remove a coordinator from the Raft groups. Stop its process afterwards.
    Remove(RaftNode),
}

#[derive(Args, Debug)]
pub(crate) struct RaftGroup {
    /// A node or data directory, a client configuration file, or a path inside a mount.
    pub(crate) cluster: String,
    /// Act on one Raft group: `locks`, `locks-N` (shard N) or `map` [default: all].
    #[arg(long, value_name = "G")]
    pub(crate) group: Option<String>,
}

#[derive(Args, Debug)]
pub(crate) struct RaftNode {
    #[command(flatten)]
    pub(crate) group: RaftGroup,
    /// Node ID of the coordinator.
    pub(crate) node: u64,
}

#[derive(Args, Debug)]
pub(crate) struct RaftAdd {
    #[command(flatten)]
    pub(crate) node: RaftNode,
    /// Address of the coordinator. Required unless the cluster's configuration lists it.
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) address: Option<world::Address>,
}

#[derive(Subcommand, Debug)]
pub(crate) enum ServerCommand {
    /// List the block servers with their replicas, pending backfill and space.
    #[command(after_long_help = legend::SERVER_LS)]
    Ls(Cluster),
    /// Allow a new block server to join the cluster.
    Add(ServerAdd),
    /// Change a block server's weight or failure domain. Replicas are rebalanced in the background.
    Set(ServerSet),
    /// Let the weights follow the sizes of the disks, in a cluster from an earlier release.
    ///
    /// Shows what will move. From then on, data also moves off a disk that is filling up. A weight
    /// other than 100 counts as set by you, and stays. A new cluster does all this by itself.
    Reweight(settings::Reweight),
    /// Show or set the rates of repair and scrub for all block servers. They apply at once.
    Rates(settings::Rates),
    /// Copy the data of the block servers that are down to the others now.
    ///
    /// The cluster does this by itself after ten minutes, unless one of three machines is away. The
    /// other two then get second copies only through this command. Those protect against the loss of a
    /// disk, and are dropped when the machine returns. Machines in maintenance are left out.
    Repair(Cluster),
    /// Move all replicas off a block server and wait until it is empty.
    Drain(ServerTarget),
    /// Cancel a drain. The block server gets its share of the replicas back in the background.
    Undrain(ServerName),
    /// Remove a block server that is empty or permanently lost.
    #[command(mut_arg("no_wait", |flag| flag.hide(true)))]
    Remove(ServerTarget),
    /// Verify and repair the data of the block servers now, and name the files that are damaged.
    ///
    /// Each server reads all of its data, compares it with the other replicas, and repairs what it
    /// can. Servers also do this by themselves, by default every 14 days. Exits with 4 if data could
    /// not be repaired, and with 1 if a server was not verified.
    #[command(after_long_help = legend::SCRUB)]
    Scrub(check::Scrub),
}

#[derive(Args, Debug)]
pub(crate) struct ServerAdd {
    /// A node or data directory, a client configuration file, or a path inside a mount.
    pub(crate) cluster: String,
    /// Node ID of the block server.
    #[arg(value_name = "ID", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) server: u64,
    /// Share of the replicas, relative to the weights of the other servers [default: follows the
    /// size of the disk].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) weight: Option<u32>,
    /// Failure domain, such as a host or rack. Replicas of a block are spread across domains.
    #[arg(long, value_name = "NAME", default_value = "")]
    pub(crate) domain: String,
}

#[derive(Args, Debug)]
#[command(group = ArgGroup::new("change").required(true).multiple(true).args(["weight", "domain"]))]
pub(crate) struct ServerSet {
    /// A node or data directory, a client configuration file, or a path inside a mount.
    pub(crate) cluster: String,
    /// Node ID of the block server.
    #[arg(value_name = "ID")]
    pub(crate) server: u64,
    /// Share of the replicas, relative to the weights of the other servers, or `auto` for one that
    /// follows the size of the disk.
    #[arg(long, value_name = "N", value_parser = settings::parse_weight)]
    pub(crate) weight: Option<settings::Weight>,
    /// Failure domain, such as a host or rack. Replicas of a block are spread across domains. An
    /// empty name puts the server in a domain of its own.
    #[arg(long, value_name = "NAME")]
    pub(crate) domain: Option<String>,
}

#[derive(Args, Debug)]
pub(crate) struct ServerName {
    /// A node or data directory, a client configuration file, or a path inside a mount.
    pub(crate) cluster: String,
    /// Node ID of the block server.
    #[arg(value_name = "ID")]
    pub(crate) server: u64,
}

#[derive(Args, Debug)]
pub(crate) struct ServerTarget {
    /// A node or data directory, a client configuration file, or a path inside a mount.
    pub(crate) cluster: String,
    /// Node ID of the block server.
    #[arg(value_name = "ID")]
    pub(crate) server: u64,
    /// Return without waiting for the replicas to move.
    #[arg(long)]
    pub(crate) no_wait: bool,
}

#[derive(Subcommand, Debug)]
pub(crate) enum VolumeCommand {
    /// List the volumes, with the space that each uses, and the free space.
    #[command(after_long_help = legend::VOLUME_LS)]
    Ls(Cluster),
    /// Set the number of replicas, and wait until every block has that many.
    Replicas(VolumeReplicas),
    /// Create an empty file system, or with --size a raw disk.
    Create(volume::Create),
    /// Create a writable copy of a volume or its snapshot. It takes no space until it changes.
    Clone(volume::CloneVolume),
    /// Delete a volume for good. Refused while it is mounted or exported.
    ///
    /// Its clones stay, its workers exit, and its space is freed in the background.
    Delete(volume::Delete),
    /// Serve a raw volume over NBD, until SIGINT or SIGTERM.
    ///
    /// A volume has one writable export at a time. If the previous one was killed, the command waits
    /// until its lease has ended and it is fenced.
    Export(volume::Export),
}

#[derive(Args, Debug)]
pub(crate) struct VolumeReplicas {
    /// A node or data directory, a client configuration file, or a path inside a mount.
    pub(crate) cluster: String,
    /// Number of replicas, 1 to 5. Each needs a separate block server.
    #[arg(value_name = "COPIES", value_parser = clap::value_parser!(u8).range(1..=5))]
    pub(crate) copies: u8,
    /// Return without waiting for the change to complete.
    #[arg(long)]
    pub(crate) no_wait: bool,
}
