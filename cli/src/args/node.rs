//! The arguments of the commands that set up and manage the machines of a secured cluster.

use std::{net::IpAddr, path::PathBuf, time::Duration};

use clap::{ArgGroup, Args, Subcommand, value_parser};
use client::config::Peer;
use wire::{
    ClusterId,
    auth::{Grant, GrantKind, JobUser, VolumeRight},
};

/// The shortest lifetime of a certificate. Renewal starts at half of it.
const MIN_CERT_LIFETIME: Duration = Duration::from_secs(4);
/// The longest lifetime of a certificate or token.
const MAX_LIFETIME: Duration = Duration::from_secs(10 * 366 * 24 * 3600);
/// The number of machines that fit into the record of a token.
pub(crate) const MAX_RECORDED_USES: u32 = 3000;

/// The flags that describe a machine.
#[derive(Args, Debug)]
pub(crate) struct MachineFlags {
    /// Host name or IP address at which other machines reach this one [default: the host name].
    #[arg(long, value_name = "HOST")]
    pub(crate) advertise: Option<String>,
    /// Empty directory for a block server, or a disk that this machine used before it was
    /// reinstalled. Repeat the flag for each disk [default: DIR/block].
    #[arg(long = "disk", value_name = "PATH")]
    pub(crate) disks: Vec<PathBuf>,
    /// Directory on an SSD for these disks' indexes, journals and metadata. It needs 0.5% of their size.
    #[arg(long, value_name = "DIR")]
    pub(crate) fast: Option<PathBuf>,
    /// Name of the node [default: the advertised host].
    #[arg(long)]
    pub(crate) name: Option<String>,
    /// Failure domain, such as a rack. Replicas are spread across domains [default: the name].
    #[arg(long, value_name = "NAME")]
    pub(crate) domain: Option<String>,
    /// Port of the coordinator. The worker uses the next port, and the disks those after it
    /// [default: 7400].
    #[arg(long, value_parser = value_parser!(u16).range(1..))]
    pub(crate) port: Option<u16>,
    /// IP address to listen on [default: all addresses].
    #[arg(long, value_name = "IP")]
    pub(crate) listen: Option<IpAddr>,
}

#[derive(Args, Debug)]
pub(crate) struct Init {
    /// Node directory, usually /var/lib/plumeria. Created if it does not exist.
    pub(crate) dir: PathBuf,
    #[command(flatten)]
    pub(crate) machine: MachineFlags,
    /// Run no MapReduce worker on this machine.
    #[arg(long)]
    pub(crate) no_worker: bool,
    /// Number of replicas of each block, reached as machines join [default: 3].
    #[arg(long, value_name = "N", value_parser = value_parser!(u8).range(1..=5))]
    pub(crate) replicas: Option<u8>,
    /// Lease time: how long an unresponsive mount keeps its locks. At least 2s [default: 30s].
    #[arg(long, value_name = "D", value_parser = parse_lease)]
    pub(crate) lease: Option<Duration>,
    /// Number of lock shards, each a Raft group [default: 1].
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..=i64::from(lockservice::Shard::MAX_COUNT)))]
    pub(crate) lock_shards: Option<u32>,
    /// Lifetime of each node's certificate, which renews itself at half of it.
    #[arg(long, value_name = "D", value_parser = parse_cert_lifetime, default_value = "7d")]
    pub(crate) cert_lifetime: Duration,
    /// Certificate of your own root or intermediate CA, in PEM, to use instead of a new CA.
    #[arg(long, value_name = "FILE", requires = "ca_key")]
    pub(crate) ca_cert: Option<PathBuf>,
    /// Unencrypted PKCS#8 key of that CA, in PEM. Every coordinator gets a copy.
    #[arg(long, value_name = "FILE", requires = "ca_cert")]
    pub(crate) ca_key: Option<PathBuf>,
    /// Keep the data on the disks, whose cluster has lost the node directories of all coordinators.
    /// Then join the other machines with their disks, and run `plumeria recover from-blocks`.
    #[arg(long)]
    pub(crate) adopt: bool,
}

#[derive(Args, Debug)]
pub(crate) struct Join {
    /// Node directory: usually /var/lib/plumeria on a server, and /etc/plumeria on a client.
    pub(crate) dir: PathBuf,
    /// Token from `plumeria token create`, or - to read it from standard input.
    #[arg(required_unless_present = "token_file")]
    pub(crate) token: Option<String>,
    /// Read the token from a file, which keeps it out of the process list.
    #[arg(long, value_name = "FILE", conflicts_with = "token")]
    pub(crate) token_file: Option<PathBuf>,
    /// Join with the role mount although /dev/fuse is unusable, as in an unprivileged container.
    #[arg(long)]
    pub(crate) skip_fuse_check: bool,
    #[command(flatten)]
    pub(crate) machine: MachineFlags,
}

#[derive(Args, Debug)]
pub(crate) struct RunNode {
    /// Node directory [default: /var/lib/plumeria, or else /etc/plumeria].
    #[arg(env = "PLUMERIA_CLUSTER")]
    pub(crate) dir: Option<PathBuf>,
}

#[derive(Args, Debug)]
pub(crate) struct DefaultCluster {
    /// A node or data directory, a client configuration file, or a path inside a mount.
    pub(crate) cluster: Option<PathBuf>,
}

#[derive(Subcommand, Debug)]
pub(crate) enum TokenCommand {
    /// Print a new token for `plumeria join`.
    Create(TokenCreate),
    /// List the tokens, without their secrets.
    Ls(DefaultCluster),
    /// Make a token unusable. Machines that have joined with it stay.
    #[command(allow_missing_positional = true)]
    Revoke {
        #[command(flatten)]
        cluster: DefaultCluster,
        /// The token's ID, as `plumeria token ls` shows it, or the token itself.
        id: String,
    },
}

/// A role that a token can give.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum TokenRole {
    Granted(GrantKind),
    /// The cluster records this role, and the certificate has `mount-ro`.
    Backup,
    /// The cluster records this role, and the certificate has `mount`.
    S3,
}

fn parse_role(text: &str) -> Result<TokenRole, String> {
    match text {
        "backup" => Ok(TokenRole::Backup),
        "s3" => Ok(TokenRole::S3),
        _ => text
            .parse::<GrantKind>()
            .map(TokenRole::Granted)
            .map_err(|error| format!("{error}, or backup or s3")),
    }
}

/// The number of machines that may join with a token.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum TokenUses {
    Limited(u32),
    Unlimited,
}

fn parse_uses(text: &str) -> Result<TokenUses, String> {
    match text.parse() {
        Ok(uses @ 1..=MAX_RECORDED_USES) => Ok(TokenUses::Limited(uses)),
        _ if text == "unlimited" => Ok(TokenUses::Unlimited),
        _ => Err(format!("expected a number from 1 to {MAX_RECORDED_USES}, or unlimited")),
    }
}

#[derive(Args, Debug)]
pub(crate) struct TokenCreate {
    #[command(flatten)]
    pub(crate) cluster: DefaultCluster,
    /// Roles of the joining machine, separated by commas: coordinator (includes admin), block,
    /// worker, mount, mount-ro, backup (includes mount-ro), s3 (includes mount), jobs, monitor, admin.
    #[arg(long, value_name = "LIST", value_delimiter = ',', required = true, value_parser = parse_role)]
    pub(crate) roles: Vec<TokenRole>,
    /// How long the token is valid.
    #[arg(long, value_name = "D", value_parser = parse_ttl, default_value = "1h")]
    pub(crate) ttl: Duration,
    /// Number of machines that may join with the token: up to 3000, or unlimited.
    #[arg(long, value_name = "N", default_value = "1", value_parser = parse_uses)]
    pub(crate) uses: TokenUses,
    /// Limit the jobs role to this user and these groups.
    #[arg(long, value_name = "UID:GID[:GID...]", value_parser = parse_user)]
    pub(crate) user: Option<JobUser>,
    /// Volumes on which the roles apply, separated by commas; NAME:ro allows only reading
    /// [default: main]. An admin may use all volumes.
    #[arg(long, value_name = "NAME[:ro]", value_delimiter = ',')]
    pub(crate) volume: Vec<VolumeRight>,
}

#[derive(Subcommand, Debug)]
pub(crate) enum NodeCommand {
    /// List the machines with their roles, state and certificate expiry.
    Ls {
        #[command(flatten)]
        cluster: DefaultCluster,
        /// Also list removed nodes.
        #[arg(long)]
        all: bool,
    },
    /// Hand a machine's work to the others, and say whether it is safe to switch it off.
    ///
    /// Moves leadership away, takes its block servers out of their chains, and stops its worker. Its
    /// data is not copied elsewhere until `plumeria node resume`, or until the time is up. Exits with
    /// 1 if the machine must not be switched off.
    #[command(allow_missing_positional = true)]
    Maintain {
        #[command(flatten)]
        target: NodeTarget,
        /// End the maintenance after this time. Repeat the command to extend it.
        #[arg(long = "for", value_name = "D", value_parser = parse_ttl, default_value = "2h")]
        duration: Duration,
    },
    /// End a machine's maintenance, and wait until its servers have caught up.
    #[command(allow_missing_positional = true)]
    Resume {
        #[command(flatten)]
        target: NodeTarget,
        /// Return without waiting for the servers.
        #[arg(long)]
        no_wait: bool,
    },
    /// Change this machine's name, address or failure domain. Stop its servers first.
    Set(NodeSet),
    /// Move a machine's data away, remove its servers from the cluster, and revoke it.
    ///
    /// Also works for a dead machine, and continues if repeated. Refuses to lose data or the
    /// coordinators' majority.
    #[command(allow_missing_positional = true)]
    Remove {
        #[command(flatten)]
        target: NodeTarget,
        /// Remove the machine even if it has mounts. Their unwritten changes are lost.
        #[arg(long)]
        force: bool,
    },
    /// Cut a machine off within one lease, and fence its sessions. This cannot be undone.
    #[command(allow_missing_positional = true)]
    Revoke {
        #[command(flatten)]
        target: NodeTarget,
        /// Revoke even if the cluster loses its majority or the only copy of some data.
        #[arg(long)]
        force: bool,
    },
}

#[derive(Args, Debug)]
#[command(group = ArgGroup::new("change").required(true).multiple(true).args(["advertise", "name", "domain", "port", "listen", "coordinator", "relocate"]))]
pub(crate) struct NodeSet {
    /// Node directory [default: /var/lib/plumeria, or else /etc/plumeria].
    #[arg(env = "PLUMERIA_CLUSTER")]
    pub(crate) dir: Option<PathBuf>,
    /// Host name or IP address at which other machines reach this one.
    #[arg(long, value_name = "HOST")]
    pub(crate) advertise: Option<String>,
    /// Name of the node.
    #[arg(long)]
    pub(crate) name: Option<String>,
    /// Failure domain, such as a rack. Replicas are rebalanced in the background.
    #[arg(long, value_name = "NAME")]
    pub(crate) domain: Option<String>,
    /// Port of the coordinator. The worker uses the next port, and the disks those after it.
    #[arg(long, value_parser = value_parser!(u16).range(1..))]
    pub(crate) port: Option<u16>,
    /// IP address to listen on.
    #[arg(long, value_name = "IP")]
    pub(crate) listen: Option<IpAddr>,
    /// New address of a coordinator, if a majority of them moves at once. Repeatable.
    #[arg(long, value_name = "NUMBER=HOST:PORT", value_parser = parse_coordinator)]
    pub(crate) coordinator: Vec<Peer>,
    /// Make a copied or moved node directory of an earlier release use its own files.
    #[arg(long)]
    pub(crate) relocate: bool,
}

fn parse_coordinator(text: &str) -> Result<Peer, &'static str> {
    let parts = text.split_once('=');
    parts
        .and_then(|(node, address)| Some(Peer::new(node.parse().ok()?, address.parse().ok()?)))
        .filter(|peer| !peer.address.is_wildcard() && peer.address.port().is_some_and(|it| it != 0))
        .ok_or("expected a coordinator's number and its address, such as 2=host2:7400")
}

#[derive(Args, Debug)]
pub(crate) struct NodeTarget {
    #[command(flatten)]
    pub(crate) cluster: DefaultCluster,
    /// Number or name of the node.
    pub(crate) node: String,
}

#[derive(Subcommand, Debug)]
pub(crate) enum CertCommand {
    /// Show a machine's certificate.
    Show {
        /// A node directory, or the `dir` of a `[tls]` table.
        dir: PathBuf,
    },
    /// Renew this machine's certificate now.
    Renew(DefaultCluster),
    /// Replace the CA while the cluster serves.
    ///
    /// Every machine switches by itself. When all have, certificates of the old CA are refused.
    /// The command names the machines that are idle or switched off, and does not wait for them.
    ReplaceCa(ReplaceCa),
    /// Create a CA for an existing cluster, to issue certificates offline.
    CreateCa {
        /// Directory for ca.pem and ca.key.
        dir: PathBuf,
        /// The cluster's ID: the value of `cluster` in its client configuration.
        #[arg(long, value_name = "ID")]
        cluster_id: ClusterId,
    },
    /// Create a key if there is none, and print a request for `plumeria cert sign`.
    Request {
        /// A node directory, or the `dir` of a `[tls]` table.
        dir: PathBuf,
    },
    /// Sign a request, and print the certificates for `plumeria cert install`.
    Sign {
        /// Directory with ca.pem and ca.key, or a coordinator's node directory.
        ca_dir: PathBuf,
        /// File with the request, or - for standard input.
        request: PathBuf,
        #[command(flatten)]
        subject: Subject,
    },
    /// Install the output of `plumeria cert sign`.
    Install {
        /// The directory in which the request was made.
        dir: PathBuf,
        /// File with the certificates, or - for standard input.
        file: PathBuf,
    },
    /// Request, sign and install in one step, on a machine that has the CA's key.
    Issue {
        /// Directory with ca.pem and ca.key, or a coordinator's node directory.
        ca_dir: PathBuf,
        /// A node directory, or the `dir` of a `[tls]` table.
        dir: PathBuf,
        #[command(flatten)]
        subject: Subject,
    },
}

#[derive(Args, Debug)]
pub(crate) struct ReplaceCa {
    #[command(flatten)]
    pub(crate) cluster: DefaultCluster,
    /// Certificate of your own root or intermediate CA, in PEM, to use instead of a new CA.
    #[arg(long, value_name = "FILE", requires = "ca_key")]
    pub(crate) ca_cert: Option<PathBuf>,
    /// Unencrypted PKCS#8 key of that CA, in PEM. Every coordinator gets a copy.
    #[arg(long, value_name = "FILE", requires = "ca_cert")]
    pub(crate) ca_key: Option<PathBuf>,
    /// Start no replacement, but end the unfinished one: refuse the old CA although some machines
    /// have not switched. They switch when they return.
    #[arg(long, conflicts_with = "ca_cert")]
    pub(crate) finish: bool,
}

/// The contents of a certificate that is issued offline.
#[derive(Args, Debug)]
pub(crate) struct Subject {
    /// The cluster's ID: the value of `cluster` in its client configuration.
    #[arg(long, value_name = "ID")]
    pub(crate) cluster_id: ClusterId,
    /// Number of the machine. It must differ from that of every other, including revoked ones.
    #[arg(long, value_name = "N", value_parser = value_parser!(u64).range(1..=wire::rights::MAX_NODE))]
    pub(crate) node: u64,
    /// Grants, separated by commas: coordinator:ID (includes admin), block:ID, worker:ID, mount,
    /// mount-ro, jobs, jobs:UID:GID, monitor, admin, volume:NAME, volume:NAME:ro.
    #[arg(long, value_name = "LIST", value_delimiter = ',', required = true)]
    pub(crate) grants: Vec<Grant>,
    /// Lifetime of the certificate and of its renewals.
    #[arg(long, value_name = "D", value_parser = parse_cert_lifetime, default_value = "7d")]
    pub(crate) cert_lifetime: Duration,
}

fn parse_duration(text: &str, min: Duration) -> Result<Duration, String> {
    let duration = humantime::parse_duration(text).map_err(|error| error.to_string())?;
    if (min..=MAX_LIFETIME).contains(&duration) {
        return Ok(duration);
    }
    Err(format!("choose a time between {} and 10 years", humantime::format_duration(min)))
}

fn parse_lease(text: &str) -> Result<Duration, String> {
    parse_duration(text, Duration::from_secs(2))
}

fn parse_ttl(text: &str) -> Result<Duration, String> {
    parse_duration(text, Duration::from_secs(1))
}

fn parse_cert_lifetime(text: &str) -> Result<Duration, String> {
    parse_duration(text, MIN_CERT_LIFETIME)
}

fn parse_user(text: &str) -> Result<JobUser, String> {
    match format!("jobs:{text}").parse() {
        Ok(Grant::Jobs(Some(user))) => Ok(user),
        _ => Err("expected numbers, such as 1000:1000; `id` prints them".to_owned()),
    }
}
