//! The arguments of `plumeria csi`.

use std::path::PathBuf;

use clap::{Args, Subcommand, builder::NonEmptyStringValueParser};
use world::Address;

#[derive(Subcommand, Debug)]
pub(crate) enum CsiCommand {
    /// Create, expand and delete claims for Kubernetes, until SIGINT or SIGTERM.
    ///
    /// A claim is a directory with a quota. The controller needs no privileges. In a secured cluster,
    /// its node needs the role mount.
    Controller(Service),
    /// Mount claims for the pods of this node, until SIGINT or SIGTERM.
    ///
    /// Keeps one mount for each volume in use, and bind-mounts its claims. The mounts outlive this
    /// process, and the next one takes them over. Needs root.
    Node(Node),
}

#[derive(Args, Debug)]
pub(crate) struct Service {
    /// A node directory, a data directory of `plumeria dev`, or a client configuration file.
    pub(crate) cluster: PathBuf,
    /// Unix socket to serve on.
    #[arg(long, value_name = "PATH")]
    pub(crate) socket: PathBuf,
    /// Name of the driver in Kubernetes. Each Plumeria cluster needs its own.
    #[arg(long, value_name = "NAME", default_value = csi::DEFAULT_NAME, value_parser = parse_name)]
    pub(crate) driver_name: String,
    /// Serve /metrics, /livez and /readyz there.
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) http: Option<Address>,
}

#[derive(Args, Debug)]
pub(crate) struct Node {
    #[command(flatten)]
    pub(crate) service: Service,
    /// Name of this node in Kubernetes.
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) node_id: String,
    /// Directory for the mounts and their records. In a container, it needs shared propagation.
    #[arg(long, value_name = "DIR")]
    pub(crate) state_dir: PathBuf,
    /// Register with the kubelet through this directory. The kubelet must see the socket at the same
    /// path as this process.
    #[arg(long, value_name = "DIR")]
    pub(crate) registration_dir: Option<PathBuf>,
    /// Run the mounts' daemons in this cgroup, so that they outlive the driver's container. Created if
    /// it does not exist.
    #[arg(long, value_name = "DIR")]
    pub(crate) daemon_cgroup: Option<PathBuf>,
    /// Options for every mount, separated by commas; `plumeria mount --help` lists them.
    #[arg(short = 'o', value_name = "OPTS", value_delimiter = ',')]
    pub(crate) options: Vec<String>,
}

fn parse_name(name: &str) -> Result<String, String> {
    csi::check_driver_name(name).map(|()| name.to_owned())
}
