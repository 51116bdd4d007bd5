//! The arguments of `plumeria s3`.

use std::{net::SocketAddr, path::PathBuf, time::Duration};

use clap::{Args, Subcommand, value_parser};
use world::Address;

use super::volume::ClusterVolume;

const MIN_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Subcommand, Debug)]
pub(crate) enum S3Command {
    /// Serve a volume over S3, until SIGINT or SIGTERM.
    ///
    /// A bucket is a top-level directory, and an object is a file. Every request needs an access
    /// key. Any number of gateways and mounts can use a volume at once. In a secured cluster, the
    /// node needs the role s3 or admin.
    Serve(Serve),
    /// Create, list and revoke the access keys of a volume.
    #[command(subcommand)]
    Key(KeyCommand),
}

#[derive(Args, Debug)]
pub(crate) struct Serve {
    #[command(flatten)]
    pub(crate) target: ClusterVolume,
    /// IP address and port to listen on. One that other machines can reach needs TLS [default:
    /// 127.0.0.1:9000].
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) listen: Option<SocketAddr>,
    /// Serve HTTPS with this certificate chain, in PEM form. A changed file is read again.
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    pub(crate) tls_cert: Option<PathBuf>,
    /// The certificate's private key, in PEM form.
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    pub(crate) tls_key: Option<PathBuf>,
    /// Also accept host-style addresses of the form BUCKET.NAME. May be repeated.
    #[arg(long, value_name = "NAME", value_parser = parse_domain)]
    pub(crate) domain: Vec<String>,
    /// Let the scripts of a web site, such as `https://app.example.com`, send signed requests. `*`
    /// allows all sites. May be repeated.
    #[arg(long, value_name = "ORIGIN", value_parser = parse_origin)]
    pub(crate) allow_origin: Vec<String>,
    /// For sync tools, hash each file below this size that a mount has written, when a HEAD asks
    /// for it. 0 hashes none [default: 8MiB].
    #[arg(long, value_name = "SIZE", value_parser = client::units::parse_bytes)]
    pub(crate) hash_limit: Option<u64>,
    /// The region that buckets report. Clients may sign for any region [default: us-east-1].
    #[arg(long, value_name = "NAME", value_parser = parse_region)]
    pub(crate) region: Option<String>,
    /// Limit the connections of clients with a key. If all are busy, further ones get SlowDown [default: 512].
    #[arg(long, value_name = "N", value_parser = value_parser!(u16).range(1..))]
    pub(crate) max_connections: Option<u16>,
    /// Close a connection that is idle for this long, or transfers less than 64 KiB in that time
    /// [default: 60s].
    #[arg(long, value_name = "D", value_parser = parse_timeout)]
    pub(crate) client_timeout: Option<Duration>,
    /// How long a request waits for an unreachable cluster before it fails [default: 50s].
    #[arg(long, value_name = "D", value_parser = parse_timeout)]
    pub(crate) outage_timeout: Option<Duration>,
    /// Remove a multipart upload that has got no part for this long [default: 7d].
    #[arg(long, value_name = "D", value_parser = parse_timeout)]
    pub(crate) upload_expiry: Option<Duration>,
    /// Serve /metrics, /livez and /readyz there.
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) http: Option<Address>,
    /// `plumeria dev` has started this gateway.
    #[arg(long, hide = true)]
    pub(crate) of_dev: bool,
}

#[derive(Subcommand, Debug)]
pub(crate) enum KeyCommand {
    /// Create a key, and print it as shell variables. Its secret is shown only now.
    Create(KeyCreate),
    /// List the keys, without their secrets.
    Ls(ClusterVolume),
    /// Delete a key. After two seconds, no gateway accepts it or a URL that it has signed.
    Revoke {
        #[command(flatten)]
        target: ClusterVolume,
        /// The key's ID, as `plumeria s3 key ls` shows it.
        id: String,
    },
}

#[derive(Args, Debug)]
pub(crate) struct KeyCreate {
    #[command(flatten)]
    pub(crate) target: ClusterVolume,
    /// The user and groups whose permissions the key has: the name of a user of this machine, or
    /// numbers. The first group is the primary one.
    #[arg(long, value_name = "NAME|UID:GID[:GID...]")]
    pub(crate) user: String,
    /// Limit the key to these buckets, separated by commas [default: all].
    #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = parse_bucket)]
    pub(crate) bucket: Vec<String>,
    /// Allow only reading.
    #[arg(long)]
    pub(crate) read_only: bool,
    /// A label for `plumeria s3 key ls`, such as the key's owner or purpose.
    #[arg(long, value_name = "TEXT")]
    pub(crate) name: Option<String>,
}

fn parse_timeout(text: &str) -> Result<Duration, String> {
    const MAX_TIMEOUT: Duration = Duration::from_secs(10 * 365 * 24 * 3600);
    let timeout = humantime::parse_duration(text).map_err(|error| error.to_string())?;
    let is_valid = (MIN_TIMEOUT..=MAX_TIMEOUT).contains(&timeout);
    is_valid.then_some(timeout).ok_or_else(|| "must be between 1s and 3650d".to_owned())
}

fn parse_domain(text: &str) -> Result<String, String> {
    match format!("{text}:1").parse() {
        Ok(Address::Name { host, .. }) => Ok(host),
        _ => Err("expected a host name without a port, such as s3.example.com".to_owned()),
    }
}

fn parse_origin(text: &str) -> Result<String, String> {
    let origin = text.trim_end_matches('/');
    let host = origin.split_once("://").map(|(_, host)| host);
    let is_valid =
        text == "*" || host.is_some_and(|it| !it.is_empty() && !it.contains(['/', '*', ' ']));
    let expected =
        || "expected * or an origin without a path, such as https://app.example.com".to_owned();
    is_valid.then(|| origin.to_owned()).ok_or_else(expected)
}

fn parse_region(text: &str) -> Result<String, String> {
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    let is_valid = !text.is_empty() && text.chars().all(is_allowed);
    is_valid.then(|| text.to_owned()).ok_or_else(|| "expected a-z, 0-9 and hyphens".to_owned())
}

fn parse_bucket(text: &str) -> Result<String, String> {
    if text.is_empty() || text.starts_with('.') || text.contains('/') {
        return Err("expected the name of a top-level directory, without a leading dot".to_owned());
    }
    Ok(text.to_owned())
}
